package member

import (
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// runTasks runs the background steps three times, which leaves time for a retry after a failure.
func runTasks(m *Member) {
	for range 3 {
		held(m, m.executor.runTasks)(m.latest())
		pass(time.Second)
	}
}

// After a pause the fencer must stop merely observing, or there would be no fencing.
func TestRunTasks_FencerPolicyFollowsPause(t *testing.T) {
	for name, c := range map[string]struct {
		has, got       fencer.Policy
		paused, unread bool
	}{
		"a new fencer":               {},
		"a pause begins":             {has: fencer.PolicyKill, paused: true, got: fencer.PolicyObserve},
		"a pause continues":          {has: fencer.PolicyObserve, paused: true},
		"a pause ends":               {has: fencer.PolicyObserve, got: fencer.PolicyKill},
		"the last response was lost": {has: policyUnknown, got: fencer.PolicyKill},
		"the store is not read yet":  {has: fencer.PolicyObserve, unread: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := onHost(t)
			h.connect(func(st *fencer.State) { st.Policy = c.has })
			m.facts.Policy.Pause, m.facts.Known.Seen = c.paused, !c.unread
			if runTasks(m); h.calls() != string(c.got) {
				t.Errorf("%s: the fencer received %q, want %q", name, h.calls(), c.got)
			}
		})
	}
}

func TestRunTasks_ReloadIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asStandby(t)
		m.facts.unread, m.facts.Known.Cluster.ConfigRev = true, 9
		h.fail("reload", errBroken)
		execute(m, election.ApplyConfig{})
		if l := m.latest().Local; l.ConfigRev != 0 {
			t.Errorf("configuration %d counts as applied", l.ConfigRev)
		}
		h.fail("reload", nil)
		if runTasks(m); h.calls() != "reload reload" || m.facts.unread {
			t.Errorf("did %q, unread files: %t", h.calls(), m.facts.unread)
		}
	})
}

// The request would otherwise overwrite the data later, when this member is a standby again.
func TestRunTasks_LeaderDropsReinitRequest(t *testing.T) {
	for name, c := range map[string]struct {
		as   func(*testing.T) (*Member, *host)
		want map[uint64]string
	}{
		"a leader":  {asPrimary, map[uint64]string{5: "this member has become the leader"}},
		"a standby": {asStandby, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := c.as(t)
			m.facts.commands = []election.Command{
				{ID: 4, Kind: election.CommandRestart}, {ID: 5, Kind: election.CommandReinit},
			}
			if runTasks(m); !maps.Equal(h.reporter.replied(), c.want) || len(m.facts.commands) != 2-len(c.want) {
				t.Errorf("%s: replies %v, pending commands %+v", name, h.reporter.replied(), m.facts.commands)
			}
		})
	}
}

// The old leader may have archived WAL beyond the fork (hazard 17 in docs/development/proofs.md).
func TestEndFreeze_RestoreOffUntilStreaming(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Member, *host)
		off    bool
	}{
		"it streams on the leader's timeline": {func(*Member, *host) {}, false},
		"it does not stream":                  {func(m *Member, _ *host) { m.facts.Local.Streaming = false }, true},
		"it is on the old timeline":           {func(m *Member, _ *host) { m.facts.Local.Timeline = 1 }, true},
		"it is frozen":                        {func(m *Member, _ *host) { m.facts.freeze.Recorded = true }, true},
		"the record cannot be removed":        {func(_ *Member, h *host) { h.fail("unfreeze", errBroken) }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			m.facts.Known.Cluster.Members = []election.Member{{Name: "b", Role: "primary", Timeline: 2}}
			m.facts.Local.Streaming = true
			m.facts.Local.Timeline = 2
			m.facts.freeze.RestoreOff = true
			m.facts.AppliedConfig = 9
			c.change(m, h)
			if runTasks(m); m.facts.freeze.RestoreOff != c.off || (m.facts.AppliedConfig != 0) != c.off {
				t.Errorf("%s: freeze %+v, files of configuration %d", name, m.facts.freeze, m.facts.AppliedConfig)
			}
		})
	}
}

func TestEndFreeze_OldViewKeepsNewFreeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asStandby(t)
		m.facts.Known.Cluster.Members = []election.Member{{Name: "b", Role: "primary", Timeline: 1}}
		m.facts.Local.Streaming, m.facts.freeze.RestoreOff = true, true
		v := m.latest()
		m.facts.freeze.Recorded = true
		held(m, m.executor.runTasks)(v)
		if synctest.Wait(); !m.facts.freeze.Recorded || h.calls() != "" {
			t.Errorf("did %q, freeze %+v", h.calls(), m.facts.freeze)
		}
	})
}

func TestEndFreeze_PrimaryEndsEarlierFreeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		m.facts.freeze = election.Freeze{
			Recorded: true, RestoreOff: true, LeaderRevision: m.facts.Leadership.Revision - 1,
		}
		if runTasks(m); m.facts.freeze != (election.Freeze{}) || h.calls() != "unfreeze" {
			t.Errorf("did %q, freeze %+v", h.calls(), m.facts.freeze)
		}
	})
}
