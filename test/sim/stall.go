package sim

import (
	"context"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// stallProbe implements member.StallProbe with what a host would show. A simulated server halts as a whole, so single
// backends and WAL senders are never blocked.
type stallProbe struct {
	agent   *agent
	session pgstate.SessionEvidence
	// testing is set while a test write is in progress, and tests counts the completed ones.
	testing bool
	tests   int
}

func (p *stallProbe) AddSigns(s *election.StallSigns) {
	if !p.agent.Responding {
		s.SilentFor = s.Now - p.agent.SilentSince
	}
}

func (p *stallProbe) Session(_ context.Context, try bool) pgstate.SessionEvidence {
	if p.session.Pending && !p.agent.n.pg.halted() {
		p.session = pgstate.SessionEvidence{Completed: p.session.Completed + 1}
	}
	p.session.Pending = p.session.Pending || try
	return p.session
}

func (p *stallProbe) Schedule(pid int) pgstate.Schedule {
	switch n := p.agent.n; {
	case pid == -n.pg.pid && n.health.starved:
		return pgstate.Schedule{State: 'R'}
	case pid != n.pg.pid || !n.pg.running():
		return pgstate.Schedule{}
	case n.health.starved:
		return pgstate.Schedule{State: 'S'}
	case !n.pg.halted():
		return pgstate.Schedule{State: 'S', Switches: int64(n.w.now)}
	case n.health.stalledDisk == 0:
		return pgstate.Schedule{State: 'T'}
	case n.health.indirect:
		return pgstate.Schedule{State: 'S'}
	}
	return pgstate.Schedule{State: 'D'}
}

func (p *stallProbe) TestDisks() (ended, passed int) {
	if p.testing && p.agent.n.health.stalledDisk == 0 {
		p.tests++
	}
	p.testing = true
	return p.tests, p.tests
}

// Disks returns no counters, as for a network file system.
func (p *stallProbe) Disks(int, bool) (data, wal string) { return "", "" }

// Children returns one process, which matters only while it is starved.
func (p *stallProbe) Children(postmaster int) []int { return []int{-postmaster} }

func (p *stallProbe) TestCommit(context.Context, int) {}
func (p *stallProbe) DescribeBackend(int) string      { return "" }
func (p *stallProbe) ResumeSender(_, _ int)           {}
