package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/fencer/netfence"
)

// restore takes over what the fencer before left: the token first of all. A deadline that passed
// while no fencer ran is armed like any other, and the deadline thread strikes at once.
func (s *server) restore() {
	d, found, err := loadDurable(s.opts.Dir, s.boot)
	if err != nil {
		// Unreadable is like absent: the agent waits out promises, and a writable server is
		// killed after the grace for adopted ones.
		s.problems = append(s.problems, err.Error())
	}
	s.d, s.stateLost = d, !found
	if !found {
		s.d.LostAt = fencer.Now()
	}
	s.sh.letBe.Store(d.Policy == fencer.PolicyObserve)
	if d.Armed {
		s.sh.arm(d.Token.Until, d.UntilRaw)
		s.log.Info("token restored", slog.Uint64("epoch", d.Token.Arm), slog.Duration("left", s.sh.remaining()))
	}
}

// adopt finds a server that runs already, or what a dead postmaster left.
func (s *server) adopt() {
	if s.placeData() != nil {
		return // nothing can run in a directory that is not there
	}
	last := s.d.Server
	if last != nil {
		s.sh.exeDev.Store(last.ExeDev)
		s.sh.exeIno.Store(last.ExeIno)
	}
	r := s.findPostmaster(last)
	if r == nil {
		if last != nil && last.Cgroup != "" {
			s.staleGroups = append(s.staleGroups, last.Cgroup)
		}
		s.d.Server = nil
		dead, _ := readPidFile(filepath.Join(s.opts.DataDir, "postmaster.pid"))
		if dead == 0 && last != nil {
			dead = last.Pid
		}
		s.killOrphans(dead, last != nil && last.Pid == 0)
		return
	}
	s.take(r, last)
}

// take makes a postmaster that runs already the server at hand.
func (s *server) take(r *running, last *durableServer) {
	s.recall(r, last)
	if s.sh.state() == stateIdle && !r.promoted {
		// A promotion request that nobody carried out yet must not be found by chance.
		warn(s.log, s.own.RemoveDurably(filepath.Join(s.opts.DataDir, promoteFile)))
	}
	s.log.Info("postmaster adopted", slog.Int("pid", r.pid), slog.Bool("known", r.known),
		slog.Bool("primary", r.primary), slog.Bool("promoted", r.promoted))
	s.adoptRunning(r)
}

// findUnknownServer takes up a server that somebody else has started since this fencer last knew of one, with pg_ctl for example. It must
// not be taken for down: the leader key would go to another member beside it. One that was killed and hangs on the disk is none: it is silent.
// Callers hold opMu.
func (s *server) findUnknownServer() (found bool) {
	if s.nothingRuns() != nil || s.placeData() != nil {
		return false
	}
	r := s.findPostmaster(nil)
	if r == nil {
		return false
	}
	stuck := false
	if _ = s.scanning(func() { stuck = s.scan.stuck(r.pid) }); stuck {
		_ = unix.Close(r.pidfd)
		return false
	}
	if start, err := sys.ProcessStartTime(r.pid); err == nil {
		s.mu.Lock()
		// The longer grace is for a server that ran before its agent. This one was started beside the agent that is to decide about it.
		r.looked = s.agent != nil && start > s.agent.started
		s.mu.Unlock()
	}
	s.log.Warn("somebody else has started this server", slog.Int("pid", r.pid))
	warn(s.log, s.claim())
	s.take(r, nil)
	s.followServer()
	s.saveSoon()
	return true
}

// followServer moves the fence on the wire to a server that somebody else has started: the configuration may have changed since the last start.
func (s *server) followServer() {
	pidFile, _ := os.ReadFile(filepath.Join(s.opts.DataDir, "postmaster.pid")) // without it nothing is known
	s.mu.Lock()
	last := s.d.Wire
	s.mu.Unlock()
	if now := movedTo(last, pidFile); !now.Equal(last) {
		s.setEndpoint(now, true)
	}
}

// movedTo is last, unless postmaster.pid says that the server listens elsewhere. That file names the first address alone: if that one is
// new, the fence is for the port on every address.
func movedTo(last netfence.Endpoint, pidFile []byte) netfence.Endpoint {
	lines := append(strings.Split(string(pidFile), "\n"), make([]string, 6)...)
	port, _ := strconv.Atoi(strings.TrimSpace(lines[3]))
	first := netfence.NewEndpoint(lines[5:6], port)
	covered := len(last.Addresses) == 0 || lines[5] == "" || len(first.Addresses) > 0 && slices.Contains(last.Addresses, first.Addresses[0])
	switch {
	case last.IsZero() || first.IsZero():
		return last
	case covered: // another server of the machine may have that port at another address
		return netfence.Endpoint{Port: first.Port, Addresses: last.Addresses}
	}
	return netfence.Endpoint{Port: first.Port}
}

// adoptUnknownServer is findUnknownServer for an agent that sees a server of which this fencer does not know.
func (s *server) adoptUnknownServer() {
	s.opMu.Lock()
	defer s.opMu.Unlock()
	s.findUnknownServer()
}

// recall completes an adopted server with what the fencer before wrote down. A server that was
// just being started (no pid yet) is taken to be that one.
func (s *server) recall(r *running, last *durableServer) {
	r.adopted, r.adoptedAt = true, fencer.Now()
	s.identify(r)
	if last == nil || last.Pid != 0 && (last.Pid != r.pid || last.Start != r.start) {
		return
	}
	r.known = true
	r.primary, r.promoted, r.control = last.Primary, last.Promoted, last.Control
	if last.Cgroup == "" || !inCgroup(r.pid, last.Cgroup) {
		return
	}
	group, err := openCgroup(last.Cgroup)
	if err != nil {
		s.problems = append(s.problems, err.Error())
		return
	}
	r.cgroup = group
}

// findPostmaster looks first for the process that was written down, then for the one that
// postmaster.pid names (one started by hand or by another manager).
func (s *server) findPostmaster(last *durableServer) *running {
	if last != nil && last.Pid != 0 {
		if start, err := sys.ProcessStartTime(last.Pid); err == nil && start == last.Start {
			if r := s.openPostmaster(last.Pid); r != nil {
				return r
			}
		}
	}
	pid, err := readPidFile(filepath.Join(s.opts.DataDir, "postmaster.pid"))
	if err != nil {
		return nil
	}
	// What it says of the time is not asked: the clock may have been set since. A process that got the number
	// anew is told by where it runs, and what.
	return s.openPostmaster(pid)
}

// openPostmaster takes hold of a process and then makes sure that it is the server's, so that the
// process id cannot change its meaning in between.
func (s *server) openPostmaster(pid int) *running {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil
	}
	ours := false
	err = s.scanning(func() { ours = s.scan.cwdMatches(pid) && s.scan.runsServerProgram(pid) })
	if err != nil {
		s.log.Error("cannot look at the server", slog.String("error", err.Error()))
	}
	began, err := startTime(pid)
	if !ours || err != nil || exited(pidfd, 0) {
		_ = unix.Close(pidfd)
		return nil
	}
	return &running{pid: pid, pidfd: pidfd, since: began}
}

// killOrphans silences the backends of a postmaster that died while no fencer ran: they may still
// acknowledge. A server program with a living parent outside (initdb, pg_rewind, somebody's single
// user session) is none of them and stays; it only stands in the way of a start. The
// postmaster may have died this very moment, and still be their parent. If the fencer before died while it started a
// server, that may be a process of ours still, which is about to become it.
func (s *server) killOrphans(postmaster int, starting bool) {
	err := s.scanning(func() {
		found, err := s.scan.scan()
		if err != nil {
			s.problems = append(s.problems, err.Error())
			return
		}
		self := os.Getpid()
		for _, p := range found {
			orphan := p.ppid == 1 || p.ppid == self || postmaster != 0 && p.ppid == postmaster
			if p.byCwd && orphan && (starting || s.scan.runsServerProgram(p.pid)) {
				s.log.Warn("orphan of a dead postmaster found", slog.Int("pid", p.pid))
				s.watch.ask(reasonOrphans)
				return
			}
		}
	})
	if err != nil {
		s.problems = append(s.problems, err.Error())
	}
}

// scanning looks at processes, as their user: root may not without CAP_SYS_PTRACE.
func (s *server) scanning(look func()) error {
	s.scanMu.Lock()
	defer s.scanMu.Unlock()
	return s.own.Do(func() error { look(); return nil })
}

// readPidFile gives the process that postmaster.pid names.
func readPidFile(path string) (pid int, err error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return 0, fmt.Errorf("postmaster.pid: %w", err)
	}
	return parsePidFile(content)
}

// errNoPid: the file has no process id in it. A server writes it at once when it makes the file.
var errNoPid = errors.New("postmaster.pid: no process id")

func parsePidFile(content []byte) (pid int, err error) {
	first, _, _ := bytes.Cut(content, []byte{'\n'})
	switch pid, err = strconv.Atoi(string(bytes.TrimSpace(first))); {
	case err != nil || pid == 0:
		return 0, fmt.Errorf("%w but %.20q", errNoPid, first)
	case pid < 0: // a minus sign marks it
		return 0, errors.New("postmaster.pid: a stand-alone backend")
	}
	return pid, nil
}

// startTime of a process on the wall clock, exact to a clock tick as long as nobody set the clock.
func startTime(pid int) (time.Time, error) {
	ticks, err := sys.ProcessStartTime(pid)
	if err != nil {
		return time.Time{}, err
	}
	const ticksPerSecond = 100 // USER_HZ, the same on every architecture that Go runs on
	age := fencer.Now() - time.Duration(ticks)*time.Second/ticksPerSecond
	return time.Now().Add(-age), nil
}
