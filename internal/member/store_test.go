package member

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

// A restored store has an old configuration. The leader writes the newer one back, so it must not apply the old one.
func TestSnapshot_ConfigurationAfterRollback(t *testing.T) {
	at := func(revision, configRevision int64) *election.Cluster {
		return &election.Cluster{Revision: revision, ConfigRev: configRevision, Leader: election.Leader{Present: true, Name: "a", ModRevision: 5}}
	}
	for name, c := range map[string]struct {
		leads       bool
		next        *election.Cluster
		config      string
		back, taken bool
	}{
		"another key changed":            {next: at(101, 90), config: "new"},
		"the configuration changed":      {next: at(101, 101), config: "newer", taken: true},
		"a standby finds an old store":   {next: at(50, 40), config: "old", back: true, taken: true},
		"the leader finds an old store":  {leads: true, next: at(50, 40), config: "old", back: true},
		"an old store has the same text": {leads: true, next: at(50, 40), config: "new", back: true, taken: true},
	} {
		m, _, _ := lone(t)
		var got Stored
		note := func(s Stored) bool { got = s; return false }
		m.Snapshot(at(100, 90), []byte("new"), nil, note)
		if m.facts.AppliedConfig = 90; c.leads {
			m.facts.Leadership.Revision = 5
		}
		m.Snapshot(c.next, []byte(c.config), nil, note)
		if got.Back != c.back || got.Settings != c.taken || m.facts.keyStale != c.back ||
			(m.facts.AppliedConfig == 0) != (c.back || c.taken) {
			t.Errorf("%s: back: %t, taken: %t, own key stale: %t, files of configuration %d", name, got.Back,
				got.Settings, m.facts.keyStale, m.facts.AppliedConfig)
		}
		if m.Snapshot(at(200, 200), []byte("newest"), nil, note); !got.Settings {
			t.Errorf("%s: the next change does not count", name)
		}
	}
}

// After a rollback, a new leader key can get the revision of one that this member has resigned.
func TestSnapshot_ResignationAfterRollback(t *testing.T) {
	for _, stillHeld := range []bool{false, true} {
		m, _, _ := lone(t)
		if m.facts.unhealthy.resigned.Revision = 60; stillHeld {
			m.facts.Leadership.Revision = 60
		}
		for _, revision := range []int64{100, 50} {
			m.Snapshot(&election.Cluster{Revision: revision}, nil, nil, func(Stored) bool { return false })
		}
		if m.facts.Leadership.Revision = 60; m.facts.resigned() != stillHeld {
			t.Errorf("key still held at the rollback: %t, resigned: %t", stillHeld, m.facts.resigned())
		}
	}
}
