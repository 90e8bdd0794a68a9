package sim

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// This file simulates features common in Patroni deployments (the Features flag): restores from backups, a WAL archive,
// increased settings, manually edited keys, and a Patroni that temporarily replaces the leader's agent. Permanent slots
// are in slots.go.

// injectFeature injects one of these events.
func (w *World) injectFeature(kind string) {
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
			st.to.settingsTooLow = st.to.settingsTooLow || st.valid()
		}
	case "ambiguous configuration":
		w.makeConfigAmbiguous()
	case "key without lease":
		w.store.write([]dcs.Op{{Key: dcs.KeyLeader, Value: []byte(w.victim().name)}})
	case "archive hangs":
		w.note(-1, "the archive hangs")
		w.archiveHangs++
		w.repairAfter(10*time.Second+w.faultDuration(), func() { w.archiveHangs-- })
	case "patroni":
		w.pause()
		w.after(w.between(time.Second, 5*time.Second), leader.runPatroni)
	}
}

// resumeReplay resumes paused WAL replay, as a freeze or promotion does. It returns true if PostgreSQL exits because a
// setting is too low for the remaining WAL.
func (s *server) resumeReplay() (ends bool) {
	if s.settingsTooLow {
		s.later(time.Millisecond, func() { s.exit("insufficient parameter settings") })
	}
	return s.settingsTooLow
}

// restoring reports whether a disconnected standby is blocked in a hung restore_command.
func (s *server) restoring() bool { return s.restoringSince != 0 && s.w.archiveHangs > 0 }

// restore restores the last backup, which may belong to a timeline that has since been abandoned.
func (s adapter) restore(ctx context.Context) error {
	w, n := s.w, s.n
	n.preserve()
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

// runPatroni stops the leader's agent during a pause. A Patroni with the same name attaches the keys to its own lease
// and exits. The agent then restarts, before or after that lease expires.
func (n *node) runPatroni() {
	w, a := n.w, n.agent
	if w.healed || !w.wanted.Pause || a == nil || !a.alive || a.halted() || !a.set.Pause || !a.Leadership.Held() {
		return
	}
	a.leavePaused()
	w.after(90*time.Millisecond+w.between(0, 900*time.Millisecond), func() {
		k, _ := w.store.get(dcs.KeyLeader)
		if n.agent.alive || !w.store.up || !w.wanted.Pause || string(k.Value) != n.name || !n.pg.canAck() {
			return
		}
		w.note(n.index, "Patroni takes over the leader key and exits")
		lease := w.store.grant(max(w.wanted.TTL, 20*time.Second)).ID
		key := dcs.EncodeMember(dcs.MemberData{Member: election.Member{
			ConnURL: "postgres://" + n.name + ":5432/postgres", APIURL: n.api, State: election.StateRunning,
			Role: "primary", Version: "4.1.4",
		}})
		w.store.write(append(dcs.PutMember(n.name, lease, key).Then,
			dcs.Op{Key: dcs.KeyLeader, Value: k.Value, Lease: lease}))
		w.checks.patroni = w.store.rev
	})
}

func (w *World) makeConfigAmbiguous() {
	w.change("standby_cluster is ambiguous", func(s *settings) { s.Unclear = true })
	w.repairAfter(w.faultDuration(), func() {
		w.change("standby_cluster is unambiguous again", func(s *settings) { s.Unclear = false })
	})
}
