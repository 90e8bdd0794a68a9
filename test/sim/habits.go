package sim

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// Some worlds have what Patroni's users bring along (Habits): backups to copy from, an archive, settings that grow, keys that are edited by hand,
// and a Patroni that takes the leader's place for a while. Their permanent slots are in slots.go.

// causeHabit makes one of these happen.
func (w *World) causeHabit(kind string) {
	leader := w.node(w.checks.holder)
	if leader == nil || leader.pg.state != srvPrimary {
		return
	}
	switch kind {
	case "take backup":
		w.note(leader.index, "a backup ends at %s", leader.disk.end())
		w.backup = copyOf(&leader.disk)
	case "raise setting":
		w.note(leader.index, "has a larger max_connections than its standbys")
		for _, st := range leader.pg.senders {
			st.to.outgrown = st.to.outgrown || st.valid()
		}
	case "unclear configuration":
		w.change("nobody can tell whether it asks for a standby cluster", func(s *settings) { s.Unclear = true })
		w.mending(w.spell(), func() { w.change("it is clear again", func(s *settings) { s.Unclear = false }) })
	case "stray key":
		w.store.write([]dcs.Op{{Key: dcs.KeyLeader, Value: []byte(w.victim().name)}})
	case "archive hangs":
		w.note(-1, "the archive hangs")
		w.archiveHangs++
		w.mending(10*time.Second+w.spell(), func() { w.archiveHangs-- })
	case "patroni":
		w.pause()
		w.after(w.between(time.Second, 5*time.Second), leader.patroniVisits)
	}
}

// goOn ends the pause of a standby's replay, as a freeze or a promotion does. If a setting is too small for what follows, PostgreSQL ends.
func (s *server) goOn() (ends bool) {
	if s.outgrown {
		s.later(time.Millisecond, func() { s.exit("its settings are too small for the WAL") })
	}
	return s.outgrown
}

// restoring says that a standby whose stream has ended waits for a restore_command that hangs. It does nothing else meanwhile.
func (s *server) restoring() bool { return s.asksArchive != 0 && s.w.archiveHangs > 0 }

// restore makes the data of the last backup, which may be from a timeline that was given up since.
func (s shell) restore(ctx context.Context) error {
	w, n := s.w, s.n
	n.retire()
	n.upstream, n.kept, n.disk.kind = "", member.Upstream{}, election.DataPartial
	switch {
	case !s.Sleep(ctx, w.between(500*time.Millisecond, w.cfg.CopyTime)):
		return ctx.Err()
	case w.backup.kind != election.DataCluster:
		return failure{election.ClassEnv, "there is no backup"}
	case n.full():
		return errFull
	}
	n.disk, n.newestTL, n.slots, n.sync = copyOf(&w.backup), w.backup.tl, nil, syncFiles{gen: n.sync.gen + 1}
	n.disk.data = w.newData()
	s.note("restored from a backup: timeline %d at %s", n.disk.tl, n.disk.end())
	return nil
}

// patroniVisits has the leader's agent end in a pause. A Patroni of its name puts the keys on its own lease, and ends too. Then the agent is
// started again, before that lease is over or after it.
func (n *node) patroniVisits() {
	w, a := n.w, n.agent
	if w.healed || !w.wanted.Pause || a == nil || !a.alive || a.halted() || !a.set.Pause || !a.Own.Held() {
		return
	}
	a.leavePaused()
	w.after(90*time.Millisecond+w.between(0, 900*time.Millisecond), func() {
		k, _ := w.store.get(dcs.KeyLeader)
		if n.agent.alive || !w.store.up || !w.wanted.Pause || string(k.Value) != n.name || !n.pg.canAck() {
			return
		}
		w.note(n.index, "a Patroni leads with this server, and ends")
		lease := w.store.grant(max(w.wanted.TTL, 20*time.Second)).ID
		key := dcs.EncodeMember(dcs.MemberData{Member: election.Member{
			ConnURL: "postgres://" + n.name + ":5432/postgres", APIURL: n.api, State: election.StateRunning, Role: "primary", Version: "4.1.4",
		}})
		w.store.write(append(dcs.PutMember(n.name, lease, key).Then, dcs.Op{Key: dcs.KeyLeader, Value: k.Value, Lease: lease}))
		w.checks.patroni = w.store.rev
	})
}
