package server

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// externalReceiverTimeout is how long a shutdown waits for WAL receivers that are not members, and a handover for
	// members other than the candidate.
	externalReceiverTimeout = 500 * time.Millisecond
	// terminateInterval is how often their senders are signaled after that. One that is blocked in a write needs two
	// signals. It is also the timeout of a handover for a member that was already stalled.
	terminateInterval = 50 * time.Millisecond
	// remoteReceiverTimeout applies instead during a demotion to a standby cluster, because the remote cluster must
	// receive all WAL.
	remoteReceiverTimeout = 10 * time.Second
)

// serverStop shuts down the local server and terminates processes that would delay it.
type serverStop struct {
	*journal.Tracker
	pg      processes
	observe func(context.Context) (postgres.Observation, error)
	fencer  runFencer
	known   func() *election.View
	// lastObservation returns the last observation.
	lastObservation    func() *postgres.Observation
	dispensableSenders func([]postgres.WalSender, *election.View) []pendingSender

	left atomic.Pointer[pendingSenders] // of the shutdown in progress
	// archiver times archive_command for StopHangs.
	archiver   archiverWatch
	archiverMu sync.Mutex
	// connecting is the WAL receiver that was still connecting at the last check.
	connecting struct {
		pid   int
		since election.Instant
	}
}

// processes is the part of postgres.Processes that a shutdown uses.
type processes interface {
	FinalArchiverCall(postmaster int) postgres.ArchiverCall
	ConnectingReceiver(postmaster int) (pid int)
	TerminateBackend(postmaster, pid int) (ended bool, err error)
}

// StopCleanly requests a fast shutdown. PostgreSQL writes the shutdown checkpoint only after every WAL sender has
// caught up, so a hung archive host or a lagging subscriber could leave the cluster without a primary for
// wal_sender_timeout or longer. Senders for non-members are therefore terminated after a short delay; their clients
// reconnect elsewhere. A handover does the same for all members but the candidate, from which they get the remaining
// WAL.
func (s *serverStop) StopCleanly(ctx context.Context) error {
	octx, cancel := context.WithTimeout(ctx, externalReceiverTimeout)
	now, _ := s.observe(octx) // one may have connected since the last observation, which is the fallback
	cancel()
	senders := s.dispensableSenders(now.Replication, s.known())
	postmaster, _, _ := s.fencer.Server()
	if err := s.fencer.Stop(ctx, fencer.Fast); err != nil || len(senders) == 0 || postmaster == 0 {
		return err
	}
	s.left.Store(&pendingSenders{postmaster, senders})
	s.Changed()
	return nil
}

// pendingSenders are the WAL senders that a shutdown waits for only briefly.
type pendingSenders struct {
	postmaster int
	senders    []pendingSender
}

// pendingSender is a WAL sender that is terminated when the shutdown has lasted for timeout.
type pendingSender struct {
	pid     int
	timeout time.Duration
}

// streamsWork terminates the pending senders.
func (s *serverStop) streamsWork(*election.View) task.Work {
	left := s.left.Load()
	if left == nil {
		return nil
	}
	return func(ctx context.Context) error {
		defer s.left.CompareAndSwap(left, nil)
		shutsDown := func() bool { // false once another postmaster is running
			postmaster, _, _ := s.fencer.Server()
			return postmaster == left.postmaster
		}
		logged := map[int]bool{}
		for waited := terminateInterval; wait.Sleep(ctx, terminateInterval) &&
			shutsDown(); waited += terminateInterval {
			for _, w := range left.senders {
				if waited < w.timeout {
					continue
				}
				ended, err := s.pg.TerminateBackend(left.postmaster, w.pid)
				if err != nil {
					return err
				}
				if ended && !logged[w.pid] {
					logged[w.pid] = true
					s.Log.Info("terminated a WAL sender that delayed the shutdown", zap.Int("pid", w.pid))
				}
			}
		}
		return nil
	}
}

// StopHangs reports whether a shutdown waits only for a process that can be killed without loss. That is a WAL receiver
// blocked in a DNS lookup, which can take 30 seconds, or a hung archive_command, whose files stay marked as ready.
func (s *serverStop) StopHangs() bool {
	pid, _, _ := s.fencer.Server()
	if s.lastObservation().WalReceiver == nil && s.pg.ConnectingReceiver(pid) != 0 {
		return true
	}
	v := s.known()
	if v.Job.Peer == pgstate.RemoteCluster { // the remote cluster may depend on the archive
		return false
	}
	call := s.pg.FinalArchiverCall(pid)
	s.archiverMu.Lock()
	defer s.archiverMu.Unlock()
	s.archiver.patient = v.Stopping && !election.KeyAwaited(v)
	return s.archiver.hung(s.Clock(), call, procfs.TreeActivity(call.PID))
}

// receiverConnectTimeout limits a WAL receiver's connection attempt for each host. PostgreSQL has no limit, and TCP
// keepalives do not detect a hung server process. The kernel abandons an unreachable host after about two minutes, and
// libpq then tries the next one.
const receiverConnectTimeout = 150 * time.Second

// endHungReceiver terminates a WAL receiver that exceeds receiverConnectTimeout. PostgreSQL starts a new one.
func (s *serverStop) endHungReceiver(context.Context) error {
	postmaster, _, _ := s.fencer.Server()
	pid := 0
	if s.lastObservation().WalReceiver == nil {
		pid = s.pg.ConnectingReceiver(postmaster)
	}
	now := s.Clock()
	if pid == 0 || pid != s.connecting.pid {
		s.connecting.pid, s.connecting.since = pid, now
		return nil
	}
	hosts := 1 + strings.Count(s.known().Local.UpstreamConnURL, ",")
	if now-s.connecting.since < time.Duration(hosts)*receiverConnectTimeout {
		return nil
	}
	s.Log.Warn("terminating a WAL receiver that timed out connecting to its upstream; PostgreSQL starts a new one",
		zap.Int("pid", pid))
	_, err := s.pg.TerminateBackend(postmaster, pid)
	return err
}
