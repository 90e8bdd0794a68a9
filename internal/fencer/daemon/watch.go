package daemon

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

type reportKind uint8

const (
	reportExited reportKind = iota
	reportFenced
	reportExpired
	reportDown
)

// downReason is the reason for running the kill procedure.
type downReason uint32

const (
	reasonNone downReason = iota
	reasonExit
	reasonDeadline
	reasonUnarmed
	reasonRequested
	reasonOrphans
)

// report is a message from the deadline thread to the rest of the fencer.
type report struct {
	kind   reportKind
	reason downReason
	at     time.Duration
	until  time.Duration // the deadline, for reportFenced and reportExpired
	server int           // pidfd of the affected postmaster, or -1
}

// watcher is the deadline thread: a goroutine locked to an OS thread with real-time priority. It waits in the kernel
// for the deadline, the exit of the postmaster or a kick. It takes no lock that other goroutines hold while they work,
// and it does not read the disk.
type watcher struct {
	sh      *shared
	kill    *killer
	timer   int // timerfd on CLOCK_BOOTTIME
	kickFD  int // eventfd
	reports chan report

	// server is the pidfd of the watched postmaster, or -1. watch sets it and the thread clears it.
	server atomic.Int32
	// groupKill and groupEvents are descriptors of the server's cgroup files, or -1.
	groupKill, groupEvents atomic.Int32

	want   atomic.Uint32 // the requested downReason
	active atomic.Int32  // kill procedures whose reportDown has not been handled yet
	stop   atomic.Bool

	priority string
	problems []string
	ready    chan struct{}
	done     chan struct{}

	lingering atomic.Pointer[[]int]
	// downWord is the value of shared.word when the server was last proven down.
	downWord atomic.Uint64
}

func newWatcher(sh *shared) (*watcher, error) {
	kill, err := newKiller(sh)
	if err != nil {
		return nil, err
	}
	timer, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("could not create the deadline timer: %w", err)
	}
	kick, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("could not create an eventfd for the deadline thread: %w", err)
	}
	w := &watcher{
		sh: sh, kill: kill, timer: timer, kickFD: kick,
		reports: make(chan report, 64), ready: make(chan struct{}), done: make(chan struct{}),
	}
	w.server.Store(-1)
	w.setGroup(noGroup())
	return w, nil
}

// kick wakes the thread so that it rereads the state.
func (w *watcher) kick() { kick(w.kickFD) }

func kick(fd int) {
	one := [8]byte{1}
	_, _ = unix.Write(fd, one[:])
}

func drain(fd int) {
	var buf [8]byte
	_, _ = unix.Read(fd, buf[:])
}

func (w *watcher) setGroup(g groupFDs) {
	w.groupKill.Store(int32(g.kill))
	w.groupEvents.Store(int32(g.events))
}

// watch passes a postmaster to the thread. The descriptors must stay open until its reportDown has been handled.
func (w *watcher) watch(pidfd int, group groupFDs) {
	w.setGroup(group)
	w.server.Store(int32(pidfd))
	w.kick()
}

// requestKill requests the kill procedure. A reportDown follows.
func (w *watcher) requestKill(reason downReason) {
	w.want.Store(uint32(reason))
	w.kick()
}

// busy reports whether a kill procedure is requested, running or not yet handled.
func (w *watcher) busy() bool { return w.want.Load() != 0 || w.active.Load() != 0 }

func (w *watcher) run() {
	runtime.LockOSThread() // never unlocked, so the boosted thread exits with the goroutine
	w.priority, w.problems = takePriority()
	// A warm-up scan pages in the code and the buffers that a kill needs.
	_, _ = w.kill.scan.scan()
	close(w.ready)
	defer close(w.done)
	fds := make([]unix.PollFd, 3)
	for !w.stop.Load() {
		w.step(fds)
	}
}

// step is one iteration of the loop: it performs any due action and then waits.
func (w *watcher) step(fds []unix.PollFd) {
	if w.deadlinePassed() && !w.expire() {
		w.down(reasonDeadline)
		return
	}
	if reason := downReason(w.want.Load()); reason != reasonNone {
		w.down(reason)
		return
	}
	pidfd := w.server.Load()
	fds[0] = unix.PollFd{Fd: int32(w.kickFD), Events: unix.POLLIN}
	fds[1] = unix.PollFd{Fd: int32(w.timer), Events: unix.POLLIN}
	fds[2] = unix.PollFd{Fd: pidfd, Events: unix.POLLIN} // poll ignores a negative descriptor
	w.setTimer()
	if _, err := unix.Ppoll(fds, nil, nil); err != nil {
		return // EINTR
	}
	if fds[0].Revents != 0 {
		drain(w.kickFD)
	}
	if fds[1].Revents != 0 {
		drain(w.timer)
	}
	if fds[2].Revents != 0 && !w.deadlinePassed() {
		w.down(reasonExit)
	}
}

// fencedAndDown reports whether the deadline passed and the server is down. It may be true before reportDown has been
// handled.
func (w *watcher) fencedAndDown() bool {
	word := w.sh.word.Load()
	return armState(word&3) == stateFenced && w.downWord.Load() == word
}

func (w *watcher) deadlinePassed() bool {
	return w.sh.state() == stateArmed && w.sh.remaining() <= 0
}

// expire ends a token whose deadline has passed under PolicyObserve (pause mode). monitorUnarmed is then responsible
// for the server. expire returns false if the server must be killed instead.
func (w *watcher) expire() bool {
	if !w.sh.observeOnly.Load() {
		return false
	}
	until := time.Duration(w.sh.until.Load())
	word := w.sh.word.Load()
	if armState(word&3) == stateArmed && w.sh.remaining() <= 0 && w.sh.expire(word) {
		w.send(report{kind: reportExpired, at: fencer.Now(), until: until, server: -1})
	}
	return true
}

// setTimer sets the timer to T or shortly before it, because the raw clock may run up to 10% faster than the timer's
// clock. Each early wake-up leaves a fifth of the remaining time.
func (w *watcher) setTimer() {
	var spec unix.ItimerSpec
	if w.sh.state() == stateArmed {
		spec.Value = timerValue(fencer.Now, w.sh.remaining)
	}
	if err := unix.TimerfdSettime(w.timer, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		panic("timerfd_settime: " + err.Error()) // the deadline cannot be enforced; see sys.Now
	}
}

// timerValue returns the absolute time of the next wake-up. It reads the clock before the remaining time, so that a
// pause between the two makes the wake-up early instead of late.
func timerValue(now, remaining func() time.Duration) unix.Timespec {
	return unix.NsecToTimespec(int64(wakeAt(now(), remaining())))
}

// directWait is the final interval, which is waited for in one step. A 10% drift over it is small compared with the
// safety margin.
const directWait = 10 * time.Millisecond

func wakeAt(now, left time.Duration) time.Duration {
	if left > directWait {
		left -= left / 5
	}
	return now + max(left, 1)
}

// tryFence moves an expired token to stateFenced. It succeeds at most once per token.
func (w *watcher) tryFence() bool {
	word := w.sh.word.Load()
	return armState(word&3) == stateArmed && w.sh.remaining() <= 0 && w.sh.fence(word)
}

// maySpareNew reports whether the kill procedure only removes the backends of an exited postmaster in pause mode. The
// operator may already have started the next postmaster, as pg_ctl restart does. That server is adopted like one that
// is started after the procedure.
func (w *watcher) maySpareNew(reason downReason) bool {
	return reason == reasonExit && w.sh.observeOnly.Load() && w.sh.state() != stateFenced && w.want.Load() == 0
}

// down kills the server and returns when none of its processes can run.
func (w *watcher) down(reason downReason) {
	until := time.Duration(w.sh.until.Load())
	if reason == reasonDeadline && !w.tryFence() {
		return
	}
	w.active.Add(1)
	pidfd := w.server.Load()
	w.kill.group = groupFDs{kill: int(w.groupKill.Load()), events: int(w.groupEvents.Load())}
	fencedAt := fencer.Now()
	gone := false
	reported := false
	w.kill.spareNew = w.maySpareNew(reason)
	w.kill.killAll(int(pidfd), func() {
		// The deadline can pass while a kill procedure with another reason is running.
		if reason == reasonDeadline && !reported || w.tryFence() {
			w.send(report{kind: reportFenced, at: fencedAt, until: until, server: int(pidfd)})
			reason, reported = reasonDeadline, true
		}
		w.kill.spareNew = w.kill.spareNew && w.maySpareNew(reason)
		if !gone && exited(int(pidfd), 0) {
			w.send(report{kind: reportExited, reason: reason, at: fencer.Now(), server: int(pidfd)})
			gone = true
		}
	})
	// A process that has released its files and working directory may take a moment longer to exit. Until then, its PID
	// in postmaster.pid blocks the next start.
	if !gone && exited(int(pidfd), exitTimeout) {
		w.send(report{kind: reportExited, reason: reason, at: fencer.Now(), server: int(pidfd)})
	}
	lingering := append([]int(nil), w.kill.lingering...)
	w.lingering.Store(&lingering)
	if !w.kill.spareNew {
		w.want.Store(uint32(reasonNone)) // this also satisfies requests made in the meantime
	}
	// A concurrent start may have passed in a new postmaster, which must remain watched.
	if pidfd >= 0 && w.server.CompareAndSwap(pidfd, -1) {
		w.setGroup(noGroup())
	}
	w.kill.group = noGroup()
	w.downWord.Store(w.sh.word.Load())
	w.send(report{kind: reportDown, reason: reason, at: fencer.Now(), server: int(pidfd)})
}

// exitTimeout is how long to wait for a killed process that is not stuck. It needs only microseconds unless the machine
// is short of CPU.
const exitTimeout = 100 * time.Millisecond

// exited reports whether the process of a pidfd has exited or does so within the timeout.
func exited(pidfd int, timeout time.Duration) bool {
	if pidfd < 0 {
		return false
	}
	fds := [1]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds[:], int(timeout.Milliseconds()))
	return err == nil && n == 1
}

// send never blocks, because the deadline thread must not wait for a reader. The channel holds far more reports than
// can occur between two kills.
func (w *watcher) send(n report) {
	select {
	case w.reports <- n:
	default:
	}
}

func (w *watcher) halt() {
	w.stop.Store(true)
	w.kick()
	<-w.done
}
