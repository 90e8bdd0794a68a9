package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestMarginFloor(t *testing.T) {
	for _, tc := range []struct{ ttl, want time.Duration }{
		{0, 300 * time.Millisecond},
		{3 * time.Second, 675 * time.Millisecond},
		{10 * time.Second, 1550 * time.Millisecond},
		{30 * time.Second, 4050 * time.Millisecond},
	} {
		if got := MarginFloor(tc.ttl); got != tc.want {
			t.Errorf("MarginFloor(%s): got %s, want %s", tc.ttl, got, tc.want)
		}
	}
}

func TestLeaderLease_Deadlines(t *testing.T) {
	const s = 100 * time.Second
	for _, tc := range []struct {
		name                           string
		ttl, margin                    time.Duration
		demote, fence, expire, renewal time.Duration // relative to the send time
	}{
		{"ten seconds at the floor", 10 * time.Second, 1550 * time.Millisecond, 6900 * time.Millisecond, 8450 * time.Millisecond, 10 * time.Second, 3 * time.Second},
		{"ten seconds with a wider margin", 10 * time.Second, 2 * time.Second, 6 * time.Second, 8 * time.Second, 10 * time.Second, 3 * time.Second},
		{"the shortest ttl", 3 * time.Second, 675 * time.Millisecond, 1650 * time.Millisecond, 2325 * time.Millisecond, 3 * time.Second, time.Second},
		{"a margin below the floor of the granted ttl is raised", 30 * time.Second, time.Second, 21900 * time.Millisecond, 25950 * time.Millisecond, 30 * time.Second, 3 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			o := LeaderLease{Revision: 1, Sent: s, TTL: tc.ttl}
			for _, line := range []struct {
				name      string
				got, want time.Duration
			}{
				{"demote", o.DemoteAt(tc.margin) - s, tc.demote},
				{"fence", o.FenceAt(tc.margin) - s, tc.fence},
				{"expire", o.ExpiresAt() - s, tc.expire},
				{"renew", RenewInterval(tc.ttl), tc.renewal},
			} {
				if line.got != line.want {
					t.Errorf("%s: got %s, want %s", line.name, line.got, line.want)
				}
			}
		})
	}
}

func TestLeaderLease_DeadlinesAreOrdered(t *testing.T) {
	for ttl := 3 * time.Second; ttl <= 300*time.Second; ttl += 500 * time.Millisecond {
		for _, margin := range []time.Duration{0, MarginFloor(ttl)} {
			o := LeaderLease{Revision: 1, Sent: 7 * time.Second, TTL: ttl}
			demote, fence, expire := o.DemoteAt(margin), o.FenceAt(margin), o.ExpiresAt()
			if o.Sent >= demote || demote >= fence || fence >= expire {
				t.Errorf("ttl %s, margin %s: sent %s, demote %s, fence %s, expire %s are out of order", ttl, margin,
					o.Sent, demote, fence, expire)
			}
			if o.Sent+RenewInterval(ttl) >= demote {
				t.Errorf("ttl %s, margin %s: the first renewal comes after the demotion", ttl, margin)
			}
			if fence-demote < MarginFloor(ttl) || expire-fence < MarginFloor(ttl) {
				t.Errorf("ttl %s, margin %s: less than the floor between two deadlines", ttl, margin)
			}
			if VacancyWait(ttl, margin) < expire-o.Sent+MarginFloor(ttl) {
				t.Errorf("ttl %s, margin %s: a candidate waits less than the holder may write", ttl, margin)
			}
		}
	}
}

func TestLeads_UntilMargin(t *testing.T) {
	another := Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
	for _, tc := range []struct {
		name string
		with func(*View)
		good bool
	}{
		{"proven a second ago", func(*View) {}, true},
		{"no leader lease", func(v *View) { v.LeaderLease = LeaderLease{} }, false},
		{"one nanosecond before the margin", func(v *View) { v.Now = v.LeaderLease.DemoteAt(testMargin) - 1 }, true},
		{"at the margin", func(v *View) { v.Now = v.LeaderLease.DemoteAt(testMargin) }, false},
		{"a newer key of another member", func(v *View) { v.Store.Cluster.Leader = another }, false},
		{"a snapshot from before the local write, with another member's key", func(v *View) {
			v.Store.Cluster.Leader, v.Store.Cluster.Revision = another, leaderRev-1
		}, true},
		{"a snapshot at exactly the local write", func(v *View) { v.Store.Cluster.Revision = leaderRev }, true},
		{"the key was deleted", func(v *View) { v.Store.Cluster.Leader = Leader{} }, true},
		{"this member's name on another lease", func(v *View) { v.Store.Cluster.Leader.ModRevision, v.Store.Cluster.Leader.Lease = 95, 99 }, false},
		{"this member's name on its lease, rewritten", func(v *View) { v.Store.Cluster.Leader.ModRevision = 95 }, true},
		{"another name on this member's lease", func(v *View) { v.Store.Cluster.Leader.ModRevision, v.Store.Cluster.Leader.Name = 95, "c" }, false},
	} {
		v := healthyLeader()
		tc.with(&v)
		if got := v.leads(); got != tc.good {
			t.Errorf("%s: got %t, want %t", tc.name, got, tc.good)
		}
	}
}

func TestRetryWait_DoublesUpToOneMinute(t *testing.T) {
	for n, want := range []time.Duration{0, 1, 2, 4, 8, 16, 32, 60, 60, 60} {
		if got := retryWait(n); got != want*time.Second {
			t.Errorf("retryWait(%d): got %s, want %s", n, got, want*time.Second)
		}
	}
	if got := retryWait(-1); got != 0 {
		t.Errorf("retryWait(-1): got %s", got)
	}
	if got := retryWait(1 << 40); got != maxRetryWait {
		t.Errorf("retryWait of a very large count: got %s", got)
	}
}

func TestParseLSN(t *testing.T) {
	for _, tc := range []struct {
		text string
		want pgstate.LSN
	}{{"0/0", 0}, {"0/3000148", 0x3000148}, {"1A/2B", 0x1A0000002B}, {"FFFFFFFF/FFFFFFFF", 1<<64 - 1}} {
		got, err := pgstate.ParseLSN(tc.text)
		if err != nil || got != tc.want || got.String() != tc.text {
			t.Errorf("%s: got %d (%s), %v", tc.text, got, got, err)
		}
	}
	if got, err := pgstate.ParseLSN("1A/0000002B"); err != nil || got != 0x1A0000002B { // as PostgreSQL 19 prints it
		t.Errorf("with leading zeros: got %s, %v", got, err)
	}
	for _, bad := range []string{"", "1", "/", "x/1", "1/x", "100000000/0", "0/100000000", "-1/0", "1/2/3"} {
		if got, err := pgstate.ParseLSN(bad); err == nil {
			t.Errorf("%q was parsed as %s", bad, got)
		}
	}
}

func TestHistory_SameBranch(t *testing.T) {
	h := pgstate.History{{Timeline: 1, Switch: 100}, {Timeline: 2, Switch: 200}}
	for _, tc := range []struct {
		name  string
		other pgstate.History
		want  bool
	}{
		{"equal", pgstate.History{{Timeline: 1, Switch: 100}, {Timeline: 2, Switch: 200}}, true},
		{"different switch point (hazard 10)", pgstate.History{{Timeline: 1, Switch: 98}, {Timeline: 2, Switch: 200}}, false},
		{"shorter", h[:1], false},
		{"none", nil, false},
	} {
		if got := h.SameBranch(tc.other); got != tc.want {
			t.Errorf("%s: got %t, want %t", tc.name, got, tc.want)
		}
	}
}

// Regression test for seed 9902002342, in which promises that had already ended moved the deadline past the lease.
func TestReattached_DoesNotExtendPromises(t *testing.T) {
	own := LeaderLease{Revision: 1, Lease: 2, Sent: 100 * time.Second, TTL: 5 * time.Second, Promised: 103 * time.Second}
	longer, shorter := own.Reattached(3, 4, 10*time.Second, 101*time.Second), own.Reattached(3, 4, 3*time.Second,
		101*time.Second)
	if end := longer.Promised + longer.TTL; end != own.Promised+own.TTL || longer.Sent != 101*time.Second ||
		longer.Revision != 3 || longer.Lease != 4 {
		t.Errorf("promises end at %s under the longer lease, were given until %s: %+v", end, own.Promised+own.TTL, longer)
	}
	if shorter.Promised != own.Promised || shorter.TTL != 3*time.Second {
		t.Errorf("under the shorter lease: %+v", shorter)
	}
}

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
