package daemon

import (
	"log/slog"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// This file handles the reports of the deadline thread.

// handle processes one report of the deadline thread.
func (s *server) handle(n report) {
	switch n.kind {
	case reportFenced:
		s.mu.Lock()
		s.d.FencedAt = n.at
		arm := s.d.Token.Arm
		s.mu.Unlock()
		s.log.Warn("fencing: killing PostgreSQL because the leader lease was not renewed before its deadline",
			slog.Duration("late", n.at-n.until), slog.Duration("until", n.until))
		s.emit(fencer.Event{
			Kind: fencer.EventFenced, At: n.at, Arm: arm,
			Reason: "leader lease was not renewed before its deadline",
		})
	case reportExpired:
		s.expired(n)
	case reportExited:
		s.exited(n)
	case reportDown:
		s.down(n)
	}
}

// expired handles a deadline that passed under PolicyObserve.
func (s *server) expired(n report) {
	s.mu.Lock()
	over := s.d.Armed && s.sh.state() == stateIdle // otherwise a new token was armed in the meantime
	if over {
		s.d.Armed = false
	}
	arm := s.d.Token.Arm
	s.mu.Unlock()
	if !over {
		return
	}
	s.removeFenceOfStandby()
	s.log.Warn("leader lease expired; PostgreSQL is not fenced because the cluster is paused",
		slog.Duration("until", n.until))
	s.emit(fencer.Event{
		Kind: fencer.EventExpired, At: n.at, Arm: arm,
		Reason: "leader lease was not renewed before its deadline",
	})
	s.saveSoon()
	s.wakeMonitor() // after the event, so that the monitor's events follow it
}

func (s *server) exited(n report) {
	s.mu.Lock()
	if s.srv == nil || s.srv.pidfd != n.server {
		s.mu.Unlock()
		return
	}
	status := fencer.ExitStatus{}
	if s.srv.child != nil {
		status = s.reap.exitStatus(s.srv.child)
	}
	pid := s.srv.pid
	s.srv.exitReported = true
	s.lastExitPid, s.lastExit = pid, status
	s.mu.Unlock()
	// before logging, which may block
	s.emit(fencer.Event{Kind: fencer.EventExited, Pid: pid, Status: status, At: n.at})
	s.log.Info("postmaster exited", slog.Int("pid", pid), slog.Any("status", status))
}

func (s *server) down(n report) {
	s.mu.Lock()
	unreported := s.srv != nil && s.srv.pidfd == n.server && !s.srv.exitReported
	s.mu.Unlock()
	if unreported { // a killed postmaster in uninterruptible sleep cannot run again
		s.exited(n)
	}
	lingering := s.lingering()
	s.netFence.mu.Lock()
	s.mu.Lock()
	pid := 0
	if s.srv != nil && s.srv.pidfd == n.server {
		pid = s.srv.pid
		s.forget()
	}
	if n.reason == reasonDeadline {
		s.d.Armed = false
		s.d.EndedArm = max(s.d.EndedArm, s.d.Token.Arm)
		s.sh.disarm()
	}
	s.watch.active.Add(-1)
	close(s.downCh)
	s.downCh = make(chan struct{})
	s.mu.Unlock()
	s.removeFenceIfUnarmed()
	s.netFence.mu.Unlock()
	s.saveSoon()
	s.wakeMonitor()
	s.emit(fencer.Event{Kind: fencer.EventDown, Pid: pid, At: n.at, Reason: n.reason.String(), Lingering: lingering})
	s.log.Info("all PostgreSQL processes have exited", slog.Int("pid", pid), slog.String("reason", n.reason.String()),
		slog.Any("lingering", lingering))
	s.removeStaleGroups()
}

// forget clears the current server. The caller must hold mu.
func (s *server) forget() {
	_ = unix.Close(s.srv.pidfd)
	if s.srv.cgroup != nil {
		s.srv.cgroup.close()
		s.staleGroups = append(s.staleGroups, s.srv.cgroup.path)
	}
	s.srv = nil
	s.d.Server = nil
	s.sh.postmaster.Store(0)
	s.sh.setCgroup("")
}
