package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// While a new setting is being written, nothing may be concluded from the current one.
func TestSyncFacts_ChangeInProgressIsUnknown(t *testing.T) {
	have := pgstate.LocalSync{
		Known: true, Applied: true, Barrier: 100, Setting: pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"b", "c"}},
	}
	other, same := pgstate.SyncSetting{}, have.Setting
	copies := []pgstate.Voter{{Name: "b", Data: "db"}, {Name: "c", Data: "dc"}}
	for _, r := range []struct {
		name           string
		changing       *pgstate.SyncSetting
		known, applied bool
	}{
		{"no change", nil, true, true},
		{"another setting", &other, false, false},
		{"the same setting, proven again", &same, true, false},
	} {
		s, l := syncFacts{changing: r.changing, copies: copies}, have
		s.overlay(&l)
		if l.Known != r.known || l.Applied != r.applied {
			t.Errorf("%s: known %t, applied %t, want %t and %t", r.name, l.Known, l.Applied, r.known, r.applied)
		}
		if diff := cmp.Diff(copies, l.DataIDs); r.applied && diff != "" {
			t.Errorf("%s: %s", r.name, diff)
		}
	}
}

// After a change, successful or not, the setting is unknown until the next observation. An earlier observation may show
// the old setting, and the published state must cover the new one.
func TestRecordObservation_DiscardsSettingSeenBeforeChange(t *testing.T) {
	have := pgstate.LocalSync{Known: true, Applied: true, Barrier: 100, Setting: pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"b"}}}
	m, _, _ := lone(t)
	m.facts.sync.endedAt = 2 * time.Second
	for began, known := range map[election.Instant]bool{time.Second: false, 3 * time.Second: true} {
		m.facts.recordObservation(&Observation{Local: election.Local{Sync: have}}, began)
		if l := m.facts.Local; l.Sync.Known != known || l.Sync.Applied != known {
			t.Errorf("an observation that began at %s: %+v", began, l.Sync)
		}
	}
}

// A setting is applied only while the sync key that it was derived from is current, and does not count until it is
// proven.
func TestChangeSync_RequiresCurrentSyncKey(t *testing.T) {
	setting := pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}
	for name, c := range map[string]struct {
		change func(*Member)
		did    string
	}{
		"the same key":                     {func(*Member) {}, "set"},
		"another key":                      {func(m *Member) { m.facts.Known.Cluster.Sync.ModRevision++ }, ""},
		"the key may change":               {func(m *Member) { m.facts.Known.SyncWrite.Sent = true }, ""},
		"the leader key is being released": {func(m *Member) { m.facts.Leadership.Revision = 5; m.facts.Release(5) }, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.facts.Leadership.Revision = 5
			m.facts.Local.Sync = pgstate.LocalSync{Known: true, Applied: true, Setting: setting}
			v := m.latest()
			c.change(m)
			held(m, m.syncSet.changeSync)(v, setting)
			if m.latest().Local.Sync.Applied {
				t.Errorf("%s: in effect while it is being changed", name)
			}
			time.Sleep(2 * time.Second)
			if p.calls() != c.did || m.latest().Local.Sync.Applied == (c.did != "") {
				t.Errorf("%s: did %q, then %+v", name, p.calls(), m.latest().Local.Sync)
			}
		})
	}
}

// Once sent, a change of the sync key may take effect unless it certainly failed.
func TestWriteSync_RememberedWhileInFlight(t *testing.T) {
	for name, c := range map[string]struct {
		faults  memory.Faults
		earlier bool // an earlier attempt may be in flight
		may     bool
	}{
		"done":        {may: true},
		"unreachable": {faults: memory.Faults{Partition: true}},
		"unreachable, with an earlier attempt in flight": {faults: memory.Faults{Partition: true}, earlier: true, may: true},
		"unknown outcome": {faults: memory.Faults{Writes: memory.UnknownNotDone}, may: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := withServer(t)
			lead(t, m, "a")
			m.facts.Known.SyncWrite.Sent = c.earlier
			m.faults(c.faults)
			held(m, m.syncSet.writeSync)(m.latest(), &election.SyncState{Leader: "a"})
			synctest.Wait()
			if m.facts.Known.SyncWrite.Sent != c.may {
				t.Errorf("%s: may change: %t", name, m.facts.Known.SyncWrite.Sent)
			}
		})
	}
}

// Concurrent changes of synchronous_standby_names would leave a value that no plan chose.
func TestSyncTask_OneChangeAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := withServer(t)
		var did []string
		change := func(name string) (s *Step) {
			task := &syncTask{Step: Step{Name: name}}
			s = &task.Step
			held(m, m.syncSet.startSyncTask)(task, func(ctx context.Context) error {
				defer m.mu.release().Lock()
				m.rt.Runtime.Sleep(ctx, time.Second)
				m.locked(func() { did = append(did, name) })
				return errBroken
			})
			return s
		}
		one, two := change("one"), change("two")
		if held(m, m.syncSet.changeSync)(m.latest(), pgstate.SyncSetting{}); m.facts.sync.changing != nil || !m.Running(one) || m.Running(two) {
			t.Errorf("first running: %t, second running: %t, planned change: %+v", m.Running(one), m.Running(two),
				m.facts.sync.changing)
		}
		time.Sleep(2 * time.Second)
		if change("two"); !m.Running(&m.steps.setSync) {
			t.Error("one failure blocks the other steps")
		}
		time.Sleep(2 * time.Second)
		if changing := m.Running(&m.steps.setSync); len(did) != 2 || changing {
			t.Errorf("did %q, still running: %t", did, changing)
		}
	})
}
