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
	// watchdogPatience is how long an arm waits for the device.
	watchdogPatience = 500 * time.Millisecond
	// watchdogRetry is when a device is tried again that could not be had.
	watchdogRetry = time.Second
	// watchdogStruck is how often it is looked whether a server that is being killed is down.
	watchdogStruck = 20 * time.Millisecond
	watchdogIdle   = time.Hour
)

// watchdog holds the device for as long as a token counts. The last write lies so far before T that the machine is reset soon after T
// if nobody stops the device then, and it is stopped only when the server is proven down. So a machine on which not even the fencer
// runs any more does not come back to a server that believes itself the primary.
//
// A driver may take its time, hence the thread of its own: the deadline thread waits for nobody.
type watchdog struct {
	s     *server
	kick  int // eventfd
	start sync.Once
	want  atomic.Pointer[watchdogOrder]
	// held: the device will reset the machine. endless: it cannot be stopped any more.
	held, endless atomic.Bool
	problem       atomic.Pointer[string]

	// The thread's own.
	fd      int // -1: closed
	set     fencer.Watchdog
	timeout time.Duration // as the device has it
}

// watchdogOrder is what the last token says of the device.
type watchdogOrder struct {
	fencer.Watchdog
	once  sync.Once
	tried chan struct{}
}

func newWatchdog(s *server) (*watchdog, error) {
	kick, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("watchdog thread: %w", err)
	}
	return &watchdog{s: s, kick: kick, fd: -1}, nil
}

// order has the device of a token taken, or the one before stopped. Nil: there is none, and was none.
func (w *watchdog) order(device fencer.Watchdog) *watchdogOrder {
	if device.Device == "" && w.want.Load() == nil {
		return nil
	}
	o := &watchdogOrder{Watchdog: device, tried: make(chan struct{})}
	w.want.Store(o)
	w.start.Do(func() { go w.run() })
	kick(w.kick)
	return o
}

// use is order, and waits for that for a moment.
func (w *watchdog) use(device fencer.Watchdog) {
	o := w.order(device)
	if o == nil {
		return
	}
	patience := time.NewTimer(watchdogPatience)
	defer patience.Stop()
	select {
	case <-o.tried:
	case <-patience.C:
	}
}

func (w *watchdog) run() {
	runtime.LockOSThread() // never unlocked: the priority ends with the thread
	_, _ = takePriority()
	fds := []unix.PollFd{{Fd: int32(w.kick), Events: unix.POLLIN}}
	for {
		o := w.want.Load()
		wait := unix.NsecToTimespec(int64(w.tend(o.Watchdog)))
		o.once.Do(func() { close(o.tried) })
		_, _ = unix.Ppoll(fds, &wait, nil)
		drain(w.kick)
	}
}

// tend does what is due, and returns when to look again.
func (w *watchdog) tend(device fencer.Watchdog) time.Duration {
	sh := w.s.sh
	state := sh.state()
	switch {
	case device.Device == "" || state == stateIdle || w.s.watch.silent():
		return w.stop() // the next token comes with an order
	case state == stateArmed && sh.letBe.Load():
		return min(w.stop(), watchdogRetry)
	}
	if err := w.open(device); err != nil {
		w.failed(err)
		return watchdogRetry
	}
	left := sh.remaining()
	// A write at last has the machine reset at T + After. One that comes later than it should is still good for half as long again.
	last := left + device.After - w.timeout
	if last > -device.After/2 {
		if err := w.write("1"); err != nil {
			w.failed(fmt.Errorf("write to %s: %w", device.Device, err))
		}
	}
	wait := w.timeout / 4
	if last > 0 {
		wait = min(wait, last)
	}
	if left <= 0 {
		return watchdogStruck
	}
	return min(wait, left)
}

// open takes the device, with the rights of the PostgreSQL user alone: its name is that user's to choose.
func (w *watchdog) open(device fencer.Watchdog) error {
	if w.fd >= 0 && w.set == device {
		return nil
	}
	if w.fd < 0 {
		err := w.s.own.Do(func() (err error) {
			w.fd, err = unix.Open(device.Device, unix.O_WRONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
			return err
		})
		if err != nil {
			w.fd = -1
			return fmt.Errorf("open %s: %w", device.Device, err)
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

func (w *watchdog) setTimeout(device fencer.Watchdog) error {
	seconds := int(device.Timeout / time.Second)
	w.timeout = device.Timeout
	if device.Testing {
		return w.write(fmt.Sprintf("Ctimeout=%d\n", seconds))
	}
	refused := unix.IoctlSetPointerInt(w.fd, unix.WDIOC_SETTIMEOUT, seconds)
	has, err := unix.IoctlGetUint32(w.fd, unix.WDIOC_GETTIMEOUT)
	if err != nil {
		return fmt.Errorf("no watchdog, or one without a timeout: %w", err)
	}
	if has == 0 || int(has) > seconds {
		return errors.Join(fmt.Errorf("its timeout is %d s and cannot be %d s", has, seconds), refused)
	}
	w.timeout = time.Duration(has) * time.Second
	return nil
}

func (w *watchdog) write(text string) error {
	_, err := unix.Write(w.fd, []byte(text))
	return err
}

// stop closes the device so that it lets the machine be. Where the kernel forbids that (nowayout) it is written to for as long as this
// process lives.
func (w *watchdog) stop() time.Duration {
	if w.fd < 0 {
		return watchdogIdle
	}
	if !w.set.Testing && errors.Is(unix.IoctlSetPointerInt(w.fd, unix.WDIOC_SETOPTIONS, unix.WDIOS_DISABLECARD), unix.EBUSY) {
		if !w.endless.Swap(true) {
			w.failed(fmt.Errorf("%s cannot be stopped (nowayout): the machine is reset when the fencer ends", w.set.Device))
		}
		_ = w.write("1")
		return w.timeout / 4
	}
	err := errors.Join(w.write("V"), unix.Close(w.fd))
	w.fd = -1
	if w.held.Swap(false) {
		w.s.log.Info("watchdog device stopped", slog.String("device", w.set.Device), slog.Any("error", err))
	}
	return watchdogIdle
}

func (w *watchdog) failed(err error) {
	text := "watchdog: " + err.Error()
	if last := w.problem.Swap(&text); last == nil || *last != text {
		w.s.log.Warn("watchdog device", slog.String("error", err.Error()))
	}
}

// trouble is why there is no watchdog although one is asked for, or what is wrong with it.
func (w *watchdog) trouble() string {
	if p := w.problem.Load(); p != nil {
		return *p
	}
	return ""
}
