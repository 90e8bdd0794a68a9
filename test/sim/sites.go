package sim

import (
	"context"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Some worlds have a copy of the cluster at another site (Sites). Operators have the members follow that one, and promote it once they do.

// switchSites is what operators do, one step at a time: the state alone says which is next.
func (w *World) switchSites() {
	if w.healed {
		return
	}
	w.after(w.between(time.Second, 5*time.Second), w.switchSites)
	leader := w.node(w.checks.holder)
	if leader == nil || w.handed {
		return
	}
	r, writes := w.remote, leader.pg.state == srvPrimary
	switch {
	case r == nil && writes:
		d := copyOf(&leader.disk)
		d.data = w.newData()
		w.addRemote(d, srvStandby)
		w.note(-1, "there is a copy of the cluster at another site")
	case r == nil:
	case writes:
		r.pg.follow(leader.name) // as a proxy has it
		if r.pg.stream != nil && w.chance(0.3) {
			w.change("it is to follow the other site", func(s *settings) { s.Standby = true })
		}
	case w.cfg.ByArchive:
		if w.chance(0.3) {
			w.promoteCluster()
		}
	case !w.wanted.Standby || leader.pg.state != srvStandby || leader.upstream != election.RemoteCluster:
	case leader.disk.prefixOf(&r.disk) || w.bug(BugBlindStep):
		w.handSite(leader)
	case w.chance(0.2):
		w.promoteCluster() // the other site does not get there
	}
}

// handSite promotes the other site.
func (w *World) handSite(leader *node) {
	r := w.remote
	w.note(-1, "the other site is promoted at %s, and has the writes", r.disk.end())
	missing, first, broken := w.checks.forget(&r.disk)
	if broken || missing > 0 && leader.disk.holds(first.rec) {
		w.fail(NothingLost, leader, "the other site lacks acknowledged commits")
	}
	r.pg.upstream = ""
	r.pg.hangUp()
	r.branch(r.disk.tl + election.ForeignTimelines + 1)
	r.disk.signal, r.pg.state = false, srvPrimary
	w.handed = true
	for _, n := range w.nodes {
		w.checks.writable(n)
	}
	w.remoteWrites()
	w.after(w.between(w.cfg.FaultTime/4, 2*w.cfg.FaultTime), w.promoteCluster)
}

// leadsStandbys looks at a new leader that nobody will promote, which would tell what it lacks.
func (c *checks) leadsStandbys(n *node) {
	if c.kind != epochRace && c.kind != epochVotes || !c.wanted.Standby || n == nil || n.pg.state != srvStandby {
		return
	}
	if _, _, broken := c.forget(&n.disk); broken {
		c.fail(NothingLost, n, "it leads a standby cluster without commits that a synchronous cluster had acknowledged")
	}
}

func (s shell) CanArchive(ctx context.Context) error { return s.ArchiveAll(ctx, false) }

func (s shell) ArchiveAll(_ context.Context, last bool) error {
	if last {
		s.n.disk.signal = true
	} else if s.n.w.chance(0.1) {
		return errors.New("the archive fails")
	}
	return nil
}
