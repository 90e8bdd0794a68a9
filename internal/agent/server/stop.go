package server

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

const (
	// guestPatience is how long a shutdown may wait for receivers of log that are no members.
	guestPatience = 500 * time.Millisecond
	// remotePatience is that where one of them is the cluster to which this one steps down, which must have everything.
	remotePatience = 10 * time.Second
)

// serverStop shuts the own server down, and ends those of its processes that would wait for too long.
type serverStop struct {
	*agentproblem.Tracker
	pg     processes
	fencer runFencer
	known  func() *election.View
	// seen is the server at the last look, guests are those who receive log from it and are no members.
	seen   func() *postgres.Observation
	guests func([]postgres.WalSender) []int

	left atomic.Pointer[leftStreams] // of a shutdown under way
	// connecting is the walreceiver that had no connection at the last look.
	connecting struct {
		pid   int
		since election.Instant
	}
}

// processes are those of the server (internal/postgres).
type processes interface {
	Observe(ctx context.Context) (postgres.Observation, error)
	Stopping() bool
	ReceiverConnects(postmaster int) (pid int)
	EndBackend(postmaster, pid int) (ended bool, err error)
}

// StopCleanly asks the server for a clean shutdown. PostgreSQL writes the last checkpoint only when every walsender has got rid of
// what it has to send: one archive host that hangs, or a subscriber that is far behind, keeps the cluster without a primary for
// wal_sender_timeout, a minute, or as long as it likes. The members' streams end by themselves; the others' are ended after a moment,
// and begin anew elsewhere.
func (s *serverStop) StopCleanly(ctx context.Context) error {
	octx, cancel := context.WithTimeout(ctx, guestPatience)
	now, _ := s.pg.Observe(octx) // one may have come since the last look; without an answer that look counts
	cancel()
	guests := s.guests(now.Replication)
	postmaster, _, _ := s.fencer.Server()
	if err := s.fencer.Stop(ctx, fencer.Fast); err != nil || len(guests) == 0 || postmaster == 0 {
		return err
	}
	left := &leftStreams{postmaster, guests, guestPatience}
	if s.known().Job.Detail == election.RemoteCluster {
		left.patience = remotePatience
	}
	s.left.Store(left)
	s.Changed()
	return nil
}

// leftStreams are those for which a shutdown may not wait for longer than a moment.
type leftStreams struct {
	postmaster int
	pids       []int
	patience   time.Duration
}

// streamsWork ends them.
func (s *serverStop) streamsWork(*election.View) task.Work {
	left := s.left.Load()
	if left == nil {
		return nil
	}
	return func(ctx context.Context) error {
		defer s.left.CompareAndSwap(left, nil)
		shutsDown := func() bool { // and is not another server by now, whose shutdown would find nobody
			postmaster, _, _ := s.fencer.Server()
			return postmaster == left.postmaster
		}
		for host.Sleep(ctx, left.patience) && shutsDown() {
			for _, pid := range left.pids {
				ended, err := s.pg.EndBackend(left.postmaster, pid)
				if err != nil {
					return err
				}
				if ended {
					s.Log.Info("the shutdown waited for a receiver of WAL that is no member: its stream was ended", zap.Int("pid", pid))
				}
			}
		}
		return nil
	}
}

// endSmartStop ends a shutdown that waits for clients, which a plain kill of the postmaster begins. New ones are refused meanwhile, and one client is
// this agent.
func (s *serverStop) endSmartStop(ctx context.Context) error {
	if !s.pg.Stopping() {
		return nil
	}
	s.ReportEvent("server.told_to_stop", problem.New(problem.PostgresControlledExternally,
		"a smart shutdown was requested outside pgha, so PostgreSQL refuses new connections; the "+
			"agent changed it to a fast shutdown").
		WithRemedy("use pghactl restart, or run pghactl pause before you stop PostgreSQL manually"))
	return s.fencer.Stop(ctx, fencer.Fast)
}

// StopHangs says that a standby's shutdown waits for a walreceiver that looks up the name of its source, and hears nothing
// until the resolver gives up: half a minute where no name server answers. It has received nothing that could be lost.
func (s *serverStop) StopHangs() bool {
	pid, _, _ := s.fencer.Server()
	return s.seen().WalReceiver == nil && s.pg.ReceiverConnects(pid) != 0
}

// connectMost is how long a walreceiver may take for a connection to one host. PostgreSQL sets it no limit, and where an answer got lost it waits for
// two hours. The kernel gives a silent host up after little more than two minutes, and the next one has its turn then.
const connectMost = 150 * time.Second

// endHungReceiver ends one that takes longer. PostgreSQL starts another.
func (s *serverStop) endHungReceiver(context.Context) error {
	postmaster, _, _ := s.fencer.Server()
	pid := 0
	if s.seen().WalReceiver == nil {
		pid = s.pg.ReceiverConnects(postmaster)
	}
	now := s.Clock()
	if pid == 0 || pid != s.connecting.pid {
		s.connecting.pid, s.connecting.since = pid, now
		return nil
	}
	hosts := 1 + strings.Count(s.known().Local.UpstreamConnURL, ",")
	if now-s.connecting.since < time.Duration(hosts)*connectMost {
		return nil
	}
	s.Log.Warn("the walreceiver has been connecting for too long, and is ended: PostgreSQL starts another", zap.Int("pid", pid))
	_, err := s.pg.EndBackend(postmaster, pid)
	return err
}
