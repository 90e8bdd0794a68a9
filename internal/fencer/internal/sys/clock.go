package sys

import (
	"time"

	"golang.org/x/sys/unix"
)

// Now is CLOCK_BOOTTIME, the clock of every absolute time in this package. It counts the time that
// the machine was suspended and is not set by anybody.
func Now() time.Duration { return readClock(unix.CLOCK_BOOTTIME) }

// RawNow is CLOCK_MONOTONIC_RAW, which no time service slews. Its zero differs from that of Now;
// only differences are compared.
func RawNow() time.Duration { return readClock(unix.CLOCK_MONOTONIC_RAW) }

func readClock(id int32) time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(id, &ts); err != nil {
		// Both clocks exist on every kernel that has pidfds. Without a clock there is no
		// deadline, and a server without a deadline must not be: the process dies, and its
		// second strikes.
		panic("clock_gettime: " + err.Error())
	}
	return time.Duration(ts.Nano())
}

// Sleep sleeps in the kernel with the thread's own priority, not by a timer of the Go runtime.
func Sleep(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	_ = unix.ClockNanosleep(unix.CLOCK_MONOTONIC, 0, &ts, nil)
}
