package sim

import (
	"context"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// This file simulates a replica at a second site (the Sites flag). Operators demote the cluster to follow that site,
// and then promote the site.

// switchSites performs the operator's next step, which depends only on the current state.
func (w *World) switchSites() {
	if w.healed {
		return
	}
	w.after(w.between(time.Second, 5*time.Second), w.switchSites)
	leader := w.node(w.checks.holder)
	if leader == nil || w.remoteHasWrites {
		return
	}
	r, writes := w.remote, leader.pg.state == srvPrimary
	switch {
	case r == nil && writes:
		d := copyOf(&leader.disk)
		d.data = w.newData()
		w.addRemote(d, srvStandby)
		w.note(-1, "a replica is created at the second site")
	case r == nil:
	case writes:
		r.pg.follow(leader.name) // as if through a proxy
		if r.pg.stream != nil && w.chance(0.3) {
			w.change("follow the second site", func(s *settings) { s.Standby = true })
		}
	case w.cfg.ByArchive:
		if w.chance(0.3) {
			w.promoteCluster()
		}
	case !w.wanted.Standby || leader.pg.state != srvStandby || leader.upstream != pgstate.RemoteCluster:
	case leader.disk.prefixOf(&r.disk) || w.bug(BugUncheckedDemotion):
		w.promoteSite(leader)
	case w.chance(0.2):
		w.promoteCluster() // the second site does not catch up
	}
}

// promoteSite promotes the second site.
func (w *World) promoteSite(leader *node) {
	r := w.remote
	w.note(-1, "the second site is promoted at %s and takes the writes", r.disk.end())
	missing, first, broken := w.checks.forget(&r.disk)
	if broken || missing > 0 && leader.disk.holds(first.rec) {
		w.fail(NoCommitLost, leader, "the second site lacks acknowledged commits")
	}
	r.pg.upstream = ""
	r.pg.hangUp()
	r.branch(r.disk.tl + election.ForeignTimelines + 1)
	r.disk.signal, r.pg.state = false, srvPrimary
	w.remoteHasWrites = true
	for _, n := range w.nodes {
		w.checks.writable(n)
	}
	w.remoteWrites()
	w.after(w.between(w.cfg.FaultTime/4, 2*w.cfg.FaultTime), w.promoteCluster)
}

// leadsStandbys checks a new standby leader for lost commits. It is never promoted, so the check at promotion does not
// cover it.
func (c *checks) leadsStandbys(n *node) {
	if c.kind != epochRace && c.kind != epochVotes || !c.wanted.Standby || n == nil || n.pg.state != srvStandby {
		return
	}
	if _, _, broken := c.forget(&n.disk); broken {
		c.fail(NoCommitLost, n, "the standby leader lacks commits that were acknowledged in synchronous mode")
	}
}

func (s adapter) CanArchive(ctx context.Context) error { return s.ArchiveAll(ctx, false) }

func (s adapter) ArchiveAll(_ context.Context, last bool) error {
	if last {
		s.n.disk.signal = true
	} else if s.n.w.chance(0.1) {
		return errors.New("archive_command failed")
	}
	return nil
}
