package election

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// abandonedKey returns a standby whose fencer was last armed for the leader key.
func abandonedKey() View {
	v := healthyStandby()
	v.Store.Cluster.Leader = Leader{Present: true, Name: v.Self.Name, ModRevision: 95, Lease: 99}
	v.Fencer.Revision, v.Fencer.Lease = 95, 99
	return v
}

func TestAbandonedKey_RuleAndGuardNeedProof(t *testing.T) {
	key := abandonedKey().Store.Cluster.Leader
	rebooted := func(recorded int64) func(*View) {
		return func(v *View) {
			v.Fencer.Revision, v.Fencer.Lease = 0, 0
			v.Store.KeyAtStop = key
			v.Store.KeyAtStop.ModRevision = recorded
		}
	}
	for name, c := range map[string]struct {
		with              func(*View)
		releases, disowns bool
	}{
		"token":                    {func(*View) {}, true, true},
		"record":                   {rebooted(key.ModRevision), true, true},
		"record of an earlier key": {rebooted(key.ModRevision - 1), false, true},
		"copied host":              {func(v *View) { v.Fencer.Revision, v.Fencer.Lease = 0, 0 }, false, true},
		"token of another lease":   {func(v *View) { v.Fencer.Lease++ }, false, true},
		"armed fencer":             {func(v *View) { v.Fencer.Armed = true }, false, true},
		"unresponsive fencer":      {func(v *View) { v.Fencer.Alive = false }, false, true},
		"promotion in progress":    {func(v *View) { v.Fencer.Promoted = true }, false, true},
		"paused":                   {func(v *View) { v.Policy.Pause = true }, false, true},
		"primary":                  {func(v *View) { v.Local.Role = pgstate.RolePrimary }, false, false},
		"key can be adopted":       {func(v *View) { v.Lease = key.Lease }, false, false},
		"leader":                   {func(v *View) { v.LeaderLease.Revision = key.ModRevision }, false, false},
		"rolled back": {func(v *View) {
			v.Store.Rollback = Rollback{Revision: 1000, LeaderEpoch: LeaderEpoch{Epoch: 99, ModRevision: 2000}}
		}, false, false},
	} {
		v := abandonedKey()
		c.with(&v)
		refusal := Violation(v, Plan{Actions: []Action{ReleaseAbandonedKey{Key: key}}})
		if v.mayReleaseAbandoned() != c.releases || (refusal == "") != c.releases || v.DisownsKey() != c.disowns {
			t.Errorf("%s: releases %t, disowns %t, refusal %q", name, v.mayReleaseAbandoned(), v.DisownsKey(), refusal)
		}
	}
}
