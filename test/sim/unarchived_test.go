package sim

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// walHolder is a member's WAL. Positions count segments.
type walHolder struct {
	name   string
	oldest pgstate.LSN // pg_wal has the segments from here to the end
	slot   pgstate.LSN // the archive slot of a standby, or the archiver's position on the leader
	saved  map[pgstate.LSN]bool
}

// archiveModel is three members and an archive. No host is lost, so the archive must get every segment in the end.
type archiveModel struct {
	members  []*walHolder
	leader   *walHolder
	status   election.Status
	end      pgstate.LSN
	archived map[pgstate.LSN]bool
	bug      func(*election.Status) // changes the status that a standby reads
}

func (m *archiveModel) seen() election.Status {
	status := m.status
	m.bug(&status)
	return status
}

// save is the agent's step for the WAL that the leader lacks.
func (m *archiveModel) save(h *walHolder) {
	for status := m.seen(); !status.Covers(h.slot); h.slot++ {
		if h.slot >= h.oldest {
			h.saved[h.slot] = true
		}
	}
}

// advance applies the production rule to a standby's archive slot.
func (m *archiveModel) advance(h *walHolder) {
	var v election.View
	v.Self.Name, v.Policy.UseSlots, v.Store.Cluster.Status = h.name, true, m.seen()
	v.Local.Slots = []pgstate.Slot{{Name: h.name, Physical: true, RestartLSN: h.slot}}
	for _, w := range v.SlotChanges().Advance {
		h.slot = w.Reached
	}
}

func (m *archiveModel) promote(h *walHolder) {
	status := m.seen()
	h.slot = max(status.TakeOverFrom(h.slot), h.oldest)
	m.leader.slot = min(m.leader.slot, m.status.Unarchived)
	m.leader, m.status = h, election.Status{Inherited: status.InheritedBy(h.slot), Unarchived: h.slot}
}

// archive lets the leader's archiver and a member's agent work.
func (m *archiveModel) archive(h *walHolder) {
	for range 3 {
		if l := m.leader; l.slot < m.end {
			m.archived[l.slot] = true
			l.slot++
		}
	}
	maps.Copy(m.archived, h.saved)
	clear(h.saved)
}

// simulateArchive returns the number of segments that only a saved copy could supply.
func simulateArchive(r *rand.Rand, bug func(*election.Status)) (supplied int, err error) {
	m := &archiveModel{status: election.Status{Unarchived: 1}, end: 1, archived: map[pgstate.LSN]bool{}, bug: bug}
	for _, name := range []string{"a", "b", "c"} {
		m.members = append(m.members, &walHolder{name, 1, 1, map[pgstate.LSN]bool{}})
	}
	m.leader = m.members[0]
	const faults, steps = 400, 1000
	for step, down := 0, false; step < steps; step++ {
		h, calm := m.members[r.IntN(3)], step >= faults
		down = !calm && (down && r.IntN(80) != 0 || !down && r.IntN(20) == 0)
		if !down {
			supplied += len(slices.DeleteFunc(slices.Collect(maps.Keys(h.saved)), func(n pgstate.LSN) bool { return m.archived[n] }))
			m.archive(h)
		}
		switch event := r.IntN(20); {
		case event < 5 && !calm:
			m.end++
		case event < 8:
			m.status.Unarchived = m.leader.slot
		case event < 11: // a checkpoint
			h.oldest = max(h.oldest, h.slot)
		case h == m.leader:
		case event < 15:
			m.advance(h)
		case event < 18:
			m.save(h)
		case calm:
		case event == 18:
			m.promote(h)
		default: // a clone
			m.save(h)
			h.oldest, h.slot = m.end, m.end
		}
	}
	switch {
	case len(m.archived) < int(m.end)-1:
		err = errors.New("the archive has a gap")
	case slices.ContainsFunc(m.members, func(h *walHolder) bool { return h.oldest < m.end }):
		err = errors.New("archived WAL is retained")
	}
	return supplied, err
}

func TestScenarios_KeepUnarchivedWAL(t *testing.T) {
	for _, c := range []struct {
		bug  func(*election.Status)
		want string
	}{
		{func(*election.Status) {}, ""},
		{func(s *election.Status) { s.Inherited = 0 }, "has a gap"},
		{func(s *election.Status) { s.Unarchived = s.Inherited }, "is retained"},
	} {
		total := 0
		err := firstFailure(func(r *rand.Rand) error {
			supplied, err := simulateArchive(r, c.bug)
			total += supplied
			return err
		})
		checkDeletion(t, err, c.want, total)
	}
}
