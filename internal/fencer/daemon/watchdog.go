package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

const (
	// watchdogOpenTimeout is how long an arm request waits for the device.
	watchdogOpenTimeout = 500 * time.Millisecond
	// watchdogRetry is the retry interval for a device that could not be opened.
	watchdogRetry = time.Second
	// watchdogKillPoll is how often the thread checks whether a fenced server is down.
	watchdogKillPoll = 20 * time.Millisecond
	watchdogIdle     = time.Hour
)

// watchdog holds the device while a token is armed. The last write is timed so that the machine resets shortly after T
// unless the device is disabled, which happens only once the server is proven down. A machine on which even the fencer
// cannot run therefore never resumes with a server that still acts as the primary.
//
// A driver may block, so the watchdog has a separate thread and never delays the deadline thread.
type watchdog struct {
	s     *server
	kick  int // eventfd
	start sync.Once
	want  atomic.Pointer[watchdogRequest]
	// held is true while the device would reset the machine. noWayOut is true if it cannot be disabled.
	held, noWayOut atomic.Bool
	problem        atomic.Pointer[string]

	// Owned by the thread.
	fd      int // -1 if closed
	set     fencer.Watchdog
	timeout time.Duration // as reported by the device
}

// watchdogRequest holds the device settings of the latest token.
type watchdogRequest struct {
	fencer.Watchdog
	once  sync.Once
	tried chan struct{}
}

func newWatchdog(s *server) (*watchdog, error) {
	kick, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("could not create an eventfd for the watchdog thread: %w", err)
	}
	return &watchdog{s: s, kick: kick, fd: -1}, nil
}

// request makes the thread open the token's device or disable the previous one. It returns nil if no device is or ever
// was configured.
func (w *watchdog) request(device fencer.Watchdog) *watchdogRequest {
	if device.Device == "" && w.want.Load() == nil {
		return nil
	}
	o := &watchdogRequest{Watchdog: device, tried: make(chan struct{})}
	w.want.Store(o)
	w.start.Do(func() { go w.run() })
	kick(w.kick)
	return o
}

// use is like request but waits up to watchdogOpenTimeout for the result.
func (w *watchdog) use(device fencer.Watchdog) {
	o := w.request(device)
	if o == nil {
		return
	}
	timeout := time.NewTimer(watchdogOpenTimeout)
	defer timeout.Stop()
	select {
	case <-o.tried:
	case <-timeout.C:
	}
}

func (w *watchdog) run() {
	runtime.LockOSThread() // never unlocked, so the boosted thread exits with the goroutine
	_, _ = takePriority()
	fds := []unix.PollFd{{Fd: int32(w.kick), Events: unix.POLLIN}}
	for {
		o := w.want.Load()
		wait := unix.NsecToTimespec(int64(w.step(o.Watchdog)))
		o.once.Do(func() { close(o.tried) })
		_, _ = unix.Ppoll(fds, &wait, nil)
		drain(w.kick)
	}
}

// step performs any due action and returns the time until the next one.
func (w *watchdog) step(device fencer.Watchdog) time.Duration {
	sh := w.s.sh
	state := sh.state()
	switch {
	case device.Device == "" || state == stateIdle || w.s.watch.fencedAndDown():
		return w.stop() // the next token sends a new request
	case state == stateArmed && sh.observeOnly.Load():
		return min(w.stop(), watchdogRetry)
	}
	if err := w.open(device); err != nil {
		w.failed(err)
		return watchdogRetry
	}
	left := sh.remaining()
	// A write at time last resets the machine at T + After. A late write is still made for up to half of After.
	last := left + device.After - w.timeout
	if last > -device.After/2 {
		if err := w.write("1"); err != nil {
			w.failed(fmt.Errorf("could not write to %s: %w", device.Device, err))
		}
	}
	wait := w.timeout / 4
	if last > 0 {
		wait = min(wait, last)
	}
	if left <= 0 {
		return watchdogKillPoll
	}
	return min(wait, left)
}

// open opens the device, which the PostgreSQL user must be allowed to write.
func (w *watchdog) open(device fencer.Watchdog) error {
	if w.fd >= 0 && w.set == device {
		return nil
	}
	if w.fd < 0 {
		var err error
		w.fd, err = openWatchdog(device.Device)
		if err != nil {
			return fmt.Errorf("could not open %s: %w", device.Device, err)
		}
	}
	w.set = device
	if err := w.setTimeout(device); err != nil {
		w.stop()
		w.set = fencer.Watchdog{}
		return fmt.Errorf("%s: %w", device.Device, err)
	}
	w.problem.Store(nil)
	w.held.Store(true)
	w.s.log.Info("watchdog device armed", slog.String("device", device.Device), slog.Duration("timeout", w.timeout))
	return nil
}

// openWatchdog returns a descriptor, or -1 and an error. The path comes from a client, and may be a symbolic link.
func openWatchdog(path string) (int, error) {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return -1, err
	}
	// This excludes the files of /proc and /sys, and the fencer's shared memory, which /proc/self/fd leads to.
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil ||
		st.Mode&unix.S_IFMT != unix.S_IFCHR && st.Mode&unix.S_IFMT != unix.S_IFIFO {
		_ = unix.Close(fd)
		return -1, errors.Join(errors.New("not a watchdog device"), err)
	}
	return fd, nil
}

func (w *watchdog) setTimeout(device fencer.Watchdog) error {
	seconds := int(device.Timeout / time.Second)
	w.timeout = device.Timeout
	if device.Testing {
		return w.write(fmt.Sprintf("Ctimeout=%d\n", seconds))
	}
	refused := unix.IoctlSetPointerInt(w.fd, unix.WDIOC_SETTIMEOUT, seconds)
	has, err := unix.IoctlGetUint32(w.fd, unix.WDIOC_GETTIMEOUT)
	if err != nil {
		return fmt.Errorf("not a watchdog device, or it has no timeout: %w", err)
	}
	if has == 0 || int(has) > seconds {
		return errors.Join(fmt.Errorf("the device's timeout is %d s and could not be set to %d s", has, seconds),
			refused)
	}
	w.timeout = time.Duration(has) * time.Second
	return nil
}

func (w *watchdog) write(text string) error {
	_, err := unix.Write(w.fd, []byte(text))
	return err
}

// stop disables and closes the device. If the kernel forbids that (nowayout), the device is written to until this
// process exits.
func (w *watchdog) stop() time.Duration {
	if w.fd < 0 {
		return watchdogIdle
	}
	if !w.set.Testing &&
		errors.Is(unix.IoctlSetPointerInt(w.fd, unix.WDIOC_SETOPTIONS, unix.WDIOS_DISABLECARD), unix.EBUSY) {
		if !w.noWayOut.Swap(true) {
			w.failed(fmt.Errorf("%s cannot be disabled (nowayout): the machine will reset when the fencer exits",
				w.set.Device))
		}
		_ = w.write("1")
		return w.timeout / 4
	}
	err := errors.Join(w.write("V"), unix.Close(w.fd))
	w.fd = -1
	if w.held.Swap(false) {
		w.s.log.Info("watchdog device disarmed", slog.String("device", w.set.Device), slog.Any("error", err))
	}
	return watchdogIdle
}

func (w *watchdog) failed(err error) {
	text := "watchdog: " + err.Error()
	if last := w.problem.Swap(&text); last == nil || *last != text {
		w.s.log.Warn("watchdog device does not work as configured", slog.String("error", err.Error()))
	}
}

// currentProblem returns the current problem with the configured watchdog, or "".
func (w *watchdog) currentProblem() string {
	if p := w.problem.Load(); p != nil {
		return *p
	}
	return ""
}
