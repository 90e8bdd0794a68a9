package daemon

import (
	"bytes"
	"encoding/json"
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

// savedState is the content of fencer.json, which a fencer leaves for its successor. It must survive a process crash
// but not a reboot. CLOCK_BOOTTIME values are meaningless after a reboot, so the file records the boot ID. It also
// records its directory, so that a copy of a node on the same machine does not take over the original's token or server
// (docs/development/proofs.md, hazard 8).
//
// A stale deadline is safe, because an older T only kills the server earlier. A stale promise is not, so a promise is
// written before it is acknowledged.
type savedState struct {
	Version int    `json:"version"`
	BootID  string `json:"boot_id"`
	// DirID is the device and inode of the state directory, or empty if they could not be read.
	DirID string `json:"dir_id,omitempty"`

	Armed    bool          `json:"armed"`
	Token    fencer.Token  `json:"token"`
	UntilRaw time.Duration `json:"until_raw"`
	// LastArm is the highest arm number ever used. EndedArm is the highest one that was fenced.
	LastArm      uint64        `json:"last_epoch"`
	EndedArm     uint64        `json:"ended_epoch"`
	FencedAt     time.Duration `json:"fenced_at"`
	PromiseUntil time.Duration `json:"promise_until"`
	// LostAt is the same as fencer.State.LostAt.
	LostAt time.Duration `json:"lost_at,omitempty"`
	Policy fencer.Policy `json:"policy"`

	Server *savedServer `json:"server,omitempty"`

	// NetFence is the endpoint of the network fence. NetFenceSecret lets an unprivileged successor bypass the fence.
	NetFence       netfence.Endpoint `json:"network_fence"`
	NetFenceSecret netfence.Secret   `json:"network_fence_secret"`
}

// savedServer describes the postmaster that is running or, if Pid is 0, being started.
type savedServer struct {
	Pid      int    `json:"pid"`
	Start    int64  `json:"start"` // clock ticks since boot
	Primary  bool   `json:"primary"`
	Promoted bool   `json:"promoted"`
	Cgroup   string `json:"cgroup,omitempty"`
	// Control is the digest of pg_control at the start. See control.writableSince.
	Control string `json:"control,omitempty"`
	ExeDev  uint64 `json:"exe_dev"`
	ExeIno  uint64 `json:"exe_ino"`
}

const stateVersion = 1

func bootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("could not read the boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// loadState reads the state file. If there is none from this boot, found is false and only the arm numbers are
// returned.
func loadState(dir, boot string) (d savedState, found bool, err error) {
	content, err := sys.ReadSmallFile(filepath.Join(dir, sys.StateName))
	if errors.Is(err, os.ErrNotExist) {
		return savedState{}, false, nil
	}
	if err != nil {
		return savedState{}, false, fmt.Errorf("could not read fencer state: %w", err)
	}
	d, err = decodeState(content)
	if err != nil {
		return savedState{}, false, err
	}
	if d.BootID != boot || d.DirID != "" && d.DirID != dirID(dir) {
		// The file is from another boot or was copied. Its server and promise do not apply here, but arm numbers must
		// keep increasing.
		return savedState{LastArm: d.LastArm, EndedArm: d.EndedArm}, false, nil
	}
	return d, true, nil
}

func decodeState(content []byte) (savedState, error) {
	var d savedState
	if err := json.Unmarshal(content, &d); err != nil {
		return savedState{}, fmt.Errorf("could not decode fencer state: %w", err)
	}
	if d.Version != stateVersion {
		return savedState{}, fmt.Errorf("could not decode fencer state: unknown version %d", d.Version)
	}
	return d, nil
}

// dirID distinguishes a directory from its copies within one boot. It returns "" on error.
func dirID(dir string) string {
	dev, ino, err := dataDirID(dir)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d", dev, ino)
}

func saveState(dir string, d savedState) error {
	d.DirID = dirID(dir)
	content, err := json.Marshal(d)
	if err != nil {
		return fmt.Errorf("could not encode fencer state: %w", err)
	}
	if err := sys.ReplaceFile(filepath.Join(dir, sys.StateName), append(content, '\n')); err != nil {
		return fmt.Errorf("could not write fencer state: %w", err)
	}
	return nil
}

// restore loads the state of the previous fencer, most importantly the token. A deadline that passed while no fencer
// was running is armed like any other, so the deadline thread kills the server immediately.
func (s *server) restore() {
	d, found, err := loadState(s.opts.Dir, s.boot)
	if err != nil {
		// Treat an unreadable file like a missing one: the agent waits until possible promises have expired, and a
		// writable server is killed after AdoptGrace.
		s.problems = append(s.problems, err.Error())
	}
	s.d, s.stateLost = d, !found
	if !found {
		s.d.LostAt = fencer.Now()
	}
	s.sh.observeOnly.Store(d.Policy == fencer.PolicyObserve)
	if d.Armed {
		s.sh.arm(d.Token.Until, d.UntilRaw)
		s.log.Info("restored the lease deadline from the state file", slog.Uint64("epoch", d.Token.Arm),
			slog.Duration("remaining", s.sh.remaining()))
	}
}

// adopt takes over a running server, or kills the processes that a dead postmaster left behind.
func (s *server) adopt() {
	if s.updateDataDirID() != nil {
		return // the data directory does not exist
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
	s.adoptPostmaster(r, last)
}

// adoptPostmaster makes an already running postmaster the current server.
func (s *server) adoptPostmaster(r *instance, last *savedServer) {
	s.restoreInstance(r, last)
	if s.sh.state() == stateIdle && !r.promoted {
		// Remove a pending promotion request, which the server could otherwise pick up by accident.
		warn(s.log, sys.RemoveDurably(filepath.Join(s.opts.DataDir, promoteFile)))
	}
	s.log.Info("adopted a running postmaster", slog.Int("pid", r.pid), slog.Bool("known", r.known),
		slog.Bool("primary", r.primary), slog.Bool("promoted", r.promoted))
	s.setCurrent(r)
}

// findUnknownServer adopts a server that was started outside pgha, for example with pg_ctl. Such a server must not be
// reported as down, or another member could take the leader key while it runs. A killed postmaster in uninterruptible
// sleep is ignored because it cannot run again. The caller must hold opMu.
func (s *server) findUnknownServer() (found bool) {
	if s.checkNoServer() != nil || s.updateDataDirID() != nil {
		return false
	}
	r := s.findPostmaster(nil)
	if r == nil {
		return false
	}
	stuck := false
	if s.withScanner(func() { stuck = s.scan.stuck(r.pid) }); stuck {
		_ = unix.Close(r.pidfd)
		return false
	}
	if start, err := sys.ProcessStartTime(r.pid); err == nil {
		s.mu.Lock()
		// The longer AdoptGrace is for a server that predates its agent. This one was started while the agent was
		// running.
		r.checked = s.agent != nil && start > s.agent.started
		s.mu.Unlock()
	}
	s.log.Warn("PostgreSQL was started outside pgha; adopting it", slog.Int("pid", r.pid))
	warn(s.log, s.lockDataDir())
	s.adoptPostmaster(r, nil)
	s.followServer()
	s.saveSoon()
	return true
}

// followServer moves the network fence to the endpoint of an externally started server, whose configuration may have
// changed since the last start.
func (s *server) followServer() {
	// If the file is unreadable, the endpoint stays the same.
	pidFile, _ := sys.ReadSmallFile(filepath.Join(s.opts.DataDir, "postmaster.pid"))
	s.mu.Lock()
	last := s.d.NetFence
	s.mu.Unlock()
	if now := endpointFromPidFile(last, pidFile); !now.Equal(last) {
		s.setEndpoint(now, true)
	}
}

// endpointFromPidFile returns last unless postmaster.pid shows that the server listens elsewhere. The file lists only
// the first address, so if that address is new, the result covers the port on all addresses.
func endpointFromPidFile(last netfence.Endpoint, pidFile []byte) netfence.Endpoint {
	lines := append(strings.Split(string(pidFile), "\n"), make([]string, 6)...)
	port, _ := strconv.Atoi(strings.TrimSpace(lines[3]))
	first := netfence.NewEndpoint(lines[5:6], port)
	listed := len(first.Addresses) > 0 && slices.Contains(last.Addresses, first.Addresses[0])
	covered := len(last.Addresses) == 0 || lines[5] == "" || listed
	switch {
	case last.IsZero() || first.IsZero():
		return last
	case covered: // another server may use the same port on another address
		return netfence.Endpoint{Port: first.Port, Addresses: last.Addresses}
	}
	return netfence.Endpoint{Port: first.Port}
}

// adoptUnknownServer runs findUnknownServer at the request of an agent that has observed a server.
func (s *server) adoptUnknownServer() {
	s.opMu.Lock()
	defer s.opMu.Unlock()
	s.findUnknownServer()
}

// restoreInstance completes an adopted server from the previous fencer's record. A record without a PID describes a
// start that was in progress and is assumed to match.
func (s *server) restoreInstance(r *instance, last *savedServer) {
	r.adopted, r.adoptedAt = true, fencer.Now()
	s.identify(r)
	if last == nil {
		return
	}
	if otherProcess := last.Pid != r.pid || last.Start != r.start; last.Pid != 0 && otherProcess {
		return
	}
	r.known = true
	r.primary = last.Primary
	r.promoted = last.Promoted
	r.control = last.Control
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

// findPostmaster looks for the recorded process first, and then for the one in postmaster.pid, which was started
// manually or by another manager.
func (s *server) findPostmaster(last *savedServer) *instance {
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
	// Ignore the start time in the file, because the clock may have been set since. A reused PID is detected by its
	// working directory and executable.
	return s.openPostmaster(pid)
}

// openPostmaster opens a pidfd and only then verifies that the process belongs to the server, so the PID cannot be
// reused in between.
func (s *server) openPostmaster(pid int) *instance {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil
	}
	ours := false
	s.withScanner(func() { ours = s.scan.cwdMatches(pid) && s.scan.runsServerProgram(pid) })
	began, err := startTime(pid)
	if !ours || err != nil || exited(pidfd, 0) {
		_ = unix.Close(pidfd)
		return nil
	}
	return &instance{pid: pid, pidfd: pidfd, since: began}
}

// killOrphans kills the backends of a postmaster that died while no fencer was running, because they can still
// acknowledge commits. A server process with a live external parent (initdb, pg_rewind, a single-user session) is not
// an orphan; it is left running and only blocks a start. The postmaster may have died just now and still be listed as
// the parent. If starting is true, the previous fencer died during a start, and its child may not have executed the
// server yet.
func (s *server) killOrphans(postmaster int, starting bool) {
	s.withScanner(func() {
		found, err := s.scan.scan()
		if err != nil {
			s.problems = append(s.problems, err.Error())
			return
		}
		self := os.Getpid()
		for _, p := range found {
			reparented := p.ppid == 1 || p.ppid == self
			orphan := reparented || postmaster != 0 && p.ppid == postmaster
			if p.byCwd && orphan && (starting || s.scan.runsServerProgram(p.pid)) {
				s.log.Warn("found orphaned backends of a dead postmaster; killing them", slog.Int("pid", p.pid))
				s.watch.requestKill(reasonOrphans)
				return
			}
		}
	})
}

// withScanner runs fn with exclusive use of the scanner.
func (s *server) withScanner(fn func()) {
	s.scanMu.Lock()
	defer s.scanMu.Unlock()
	fn()
}

// readPidFile returns the PID in postmaster.pid.
func readPidFile(path string) (pid int, err error) {
	content, err := sys.ReadSmallFile(path)
	if err != nil {
		return 0, fmt.Errorf("could not read postmaster.pid: %w", err)
	}
	return parsePidFile(content)
}

// errNoPid means that the file contains no PID. A server writes the PID immediately after it creates the file.
var errNoPid = errors.New("postmaster.pid contains no process ID")

func parsePidFile(content []byte) (pid int, err error) {
	first, _, _ := bytes.Cut(content, []byte{'\n'})
	pid, err = strconv.Atoi(string(bytes.TrimSpace(first)))
	switch {
	case err != nil || pid == 0:
		return 0, fmt.Errorf("%w: found %.20q", errNoPid, first)
	case pid < 0: // a negative PID marks single-user mode
		return 0, errors.New("postmaster.pid belongs to a single-user backend")
	}
	return pid, nil
}

// startTime returns the wall-clock start time of a process. It is accurate to a clock tick unless the clock has been
// set since.
func startTime(pid int) (time.Time, error) {
	ticks, err := sys.ProcessStartTime(pid)
	if err != nil {
		return time.Time{}, err
	}
	const ticksPerSecond = 100 // USER_HZ, the same on all architectures that Go supports
	age := fencer.Now() - time.Duration(ticks)*time.Second/ticksPerSecond
	return time.Now().Add(-age), nil
}
