package daemon

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// Polling intervals of monitorUnarmed. An idle fencer should wake up as rarely as possible.
const (
	monitorInterval = time.Second
	// monitorWatchedInterval applies while inotify watches pg_control. Polling is then only a fallback.
	monitorWatchedInterval = 5 * time.Second
	// monitorIdleInterval applies while there is no server or a token is armed. A change of either wakes the monitor.
	monitorIdleInterval = time.Minute
)

// monitorUnarmed watches a server that runs without a token. If the server becomes writable, it is killed after a short
// grace period (docs/development/proofs.md, hazard 14). Possible causes are a manual promotion, a recovery target with
// action promote, and a normal start after a crashed promotion. The monitor reads the disk, so it runs on a separate
// goroutine.
func (s *server) monitorUnarmed(ctx context.Context) {
	var w controlWatch
	defer w.end()
	for {
		s.mu.Lock()
		r := s.srv
		s.mu.Unlock()
		w.follow(r, s.opts.DataDir)
		wait := monitorIdleInterval
		if r != nil {
			wait = s.monitorOnce(w.active())
			if s.identifyAgain(r) {
				wait = min(wait, monitorInterval)
			}
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-w.changed():
		case <-s.wake:
		case <-ctx.Done():
			timer.Stop()
			return
		}
		timer.Stop()
		s.maybeCollect()
		s.unlockRemovedDataDir()
	}
}

// controlWatch keeps an inotify watch for the lifetime of one server. The next server may use a different directory at
// the same path.
type controlWatch struct {
	of     *instance
	events *controlEvents
}

// follow points the watch at the current server. If inotify is unavailable, polling at monitorInterval remains.
func (w *controlWatch) follow(r *instance, dataDir string) {
	if w.of == r && (r == nil || w.active()) {
		return
	}
	w.end()
	w.of = r
	if r == nil {
		return
	}
	if e, err := watchControl(dataDir); err == nil {
		w.events = e
	}
}

// active reports whether changes of pg_control will be reported.
func (w *controlWatch) active() bool {
	if w.events == nil {
		return false
	}
	select {
	case <-w.events.done:
		return false
	default:
		return true
	}
}

func (w *controlWatch) changed() <-chan struct{} {
	if w.events == nil {
		return nil
	}
	return w.events.changed
}

func (w *controlWatch) end() {
	if w.events != nil {
		w.events.close()
		w.events = nil
	}
}

func (s *server) wakeMonitor() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// monitorOnce checks the server and returns the time until the next check. watched is true if inotify reports changes
// of pg_control.
func (s *server) monitorOnce(watched bool) time.Duration {
	s.mu.Lock()
	r := s.srv
	state, busy := s.sh.state(), s.watch.busy()
	unarmed := r != nil && state == stateIdle && !busy
	// A server that was started or promoted under an expired token may become writable at any moment. This happens when
	// the deadline passed in pause mode.
	bound := r != nil && (r.primary || r.promoted)
	if r != nil && !unarmed {
		// it has had a token, so AdoptGrace no longer applies
		r.writableSince = 0
		r.observed = false
		r.foundWritable = false
	}
	s.mu.Unlock()
	switch {
	case unarmed:
	case state == stateArmed && !busy:
		return monitorIdleInterval
	default:
		return monitorInterval // the server is being killed
	}
	c, err := readControl(s.opts.DataDir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("could not read pg_control to check whether PostgreSQL is writable",
			slog.String("error", err.Error()))
	}
	writable := bound || err == nil && c.writableSince(r.control, r.since)
	if err == nil && !writable {
		s.removeFenceOfStandby()
	}
	wait := s.enforceUnarmed(r, writable)
	if watched && err == nil && !writable {
		wait = monitorWatchedInterval
	}
	return wait
}

// enforceUnarmed applies the grace period and the policy to a server without a token.
func (s *server) enforceUnarmed(r *instance, writable bool) time.Duration {
	s.mu.Lock()
	// The server was armed or has exited while the file was being read.
	if s.srv != r || s.sh.state() != stateIdle || s.watch.busy() {
		s.mu.Unlock()
		return monitorInterval
	}
	now := fencer.Now()
	if !r.checked {
		r.checked, r.foundWritable = true, r.adopted && writable
	}
	if !writable {
		r.writableSince, r.observed = 0, false
		s.mu.Unlock()
		return monitorInterval
	}
	if r.writableSince == 0 {
		r.writableSince = now
	}
	killAt := r.writableSince + s.opts.UnarmedGrace
	if r.foundWritable {
		grace := s.opts.AdoptGrace
		if s.d.LastArm != 0 { // a longer grace period is only for a member that has never been the leader
			grace = min(grace, defaultAdoptGrace)
		}
		if s.agent == nil { // and only while an agent is still trying to reach etcd
			grace = min(grace, max(s.agentLeft-r.adoptedAt, 0)+defaultAdoptGrace)
		}
		killAt = max(killAt, r.adoptedAt+grace)
	}
	if s.d.Policy == fencer.PolicyObserve {
		killAt = now + 24*time.Hour
	}
	kill := now >= killAt
	notify := kill || !r.observed
	r.observed = true
	r.killPending = kill // reject any further arm
	pid := r.pid
	s.mu.Unlock()
	if notify {
		s.reportUnarmed(pid, kill, killAt-now)
	}
	if kill {
		s.watch.requestKill(reasonUnarmed)
	}
	return min(monitorInterval, max(killAt-now, time.Millisecond))
}

func (s *server) reportUnarmed(pid int, kill bool, left time.Duration) {
	if kill {
		s.log.Error("fencing: killing PostgreSQL because it accepts writes without the leader lease",
			slog.Int("pid", pid))
		s.emit(fencer.Event{Kind: fencer.EventKilled, Pid: pid, At: fencer.Now(), Reason: reasonUnarmed.String()})
		return
	}
	s.log.Warn("PostgreSQL accepts writes without the leader lease; it will be killed unless it gets the lease or "+
		"the cluster is paused", slog.Int("pid", pid), slog.Duration("killed_in", left))
	s.emit(fencer.Event{Kind: fencer.EventObserved, Pid: pid, At: fencer.Now(), Reason: reasonUnarmed.String()})
}

// The fencer needs only the state field of global/pg_control. It is an enum in native byte order at offset 16, after
// the system identifier (8 bytes), the control version (4) and the catalog version (4). The offset and the values have
// not changed since PostgreSQL 9.3.
const (
	controlStateOffset  = 16
	controlInProduction = 6
	controlHead         = 512 // the struct is smaller than one disk sector
)

// control is a snapshot of pg_control.
type control struct {
	production bool
	digest     string
	modified   time.Time
}

func readControl(dataDir string) (control, error) {
	f, err := os.OpenFile(filepath.Join(dataDir, "global", "pg_control"), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return control{}, fmt.Errorf("could not read pg_control: %w", err)
	}
	defer func() { _ = f.Close() }()
	head := make([]byte, controlHead)
	n, err := io.ReadFull(f, head)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
		return control{}, fmt.Errorf("could not read pg_control: %w", err)
	}
	info, err := f.Stat()
	if err != nil {
		return control{}, fmt.Errorf("could not read pg_control: %w", err)
	}
	c, err := parseControl(head[:n])
	c.modified = info.ModTime()
	return c, err
}

func parseControl(head []byte) (control, error) {
	if len(head) < controlStateOffset+4 {
		return control{}, fmt.Errorf("could not read pg_control: only %d bytes", len(head))
	}
	sum := sha256.Sum256(head)
	return control{
		production: binary.NativeEndian.Uint32(head[controlStateOffset:]) == controlInProduction,
		digest:     hex.EncodeToString(sum[:]),
	}, nil
}

// writableSince reports whether c shows that the running server is in production. After a crash, pg_control still reads
// "in production" until recovery begins, and PostgreSQL first syncs the whole data directory, which can take minutes. A
// file that is unchanged since the start therefore describes the previous server.
func (c control) writableSince(baseline string, started time.Time) bool {
	if !c.production {
		return false
	}
	if baseline != "" {
		return c.digest != baseline
	}
	// No fencer started this server, so compare with the process start time, which is accurate to a clock tick.
	return c.modified.After(started.Add(-20 * time.Millisecond))
}

// controlEvents uses inotify to report changes in the directory of pg_control, so a manual promotion is detected
// immediately instead of at the next poll.
type controlEvents struct {
	file    *os.File
	changed chan struct{}
	done    chan struct{}
}

func watchControl(dataDir string) (*controlEvents, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("could not watch pg_control: %w", err)
	}
	file := os.NewFile(uintptr(fd), "inotify")
	_, err = unix.InotifyAddWatch(fd, filepath.Join(dataDir, "global"), unix.IN_CLOSE_WRITE|unix.IN_MOVED_TO)
	if err != nil {
		_ = file.Close()
		return nil, fmt.Errorf("could not watch pg_control: %w", err)
	}
	e := &controlEvents{file: file, changed: make(chan struct{}, 1), done: make(chan struct{})}
	go e.run()
	return e, nil
}

func (e *controlEvents) run() {
	defer close(e.done)
	buf := make([]byte, 16<<10)
	for {
		if _, err := e.file.Read(buf); err != nil {
			return
		}
		select {
		case e.changed <- struct{}{}:
		default:
		}
	}
}

func (e *controlEvents) close() {
	_ = e.file.Close()
	<-e.done
}
