package sys

import (
	"time"

	"golang.org/x/sys/unix"
)

// Now returns CLOCK_BOOTTIME, which includes the time that the machine was suspended and cannot be set.
func Now() time.Duration { return readClock(unix.CLOCK_BOOTTIME) }

// RawNow returns CLOCK_MONOTONIC_RAW, which time services do not slew. Its origin differs from that of Now, so only
// differences are comparable.
func RawNow() time.Duration { return readClock(unix.CLOCK_MONOTONIC_RAW) }

func readClock(id int32) time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(id, &ts); err != nil {
		// Both clocks exist on every kernel that has pidfds. Without a clock the deadline cannot be enforced, so crash
		// and let the backup fencer kill the server.
		panic("clock_gettime: " + err.Error())
	}
	return time.Duration(ts.Nano())
}

// Sleep sleeps in the kernel instead of on a Go runtime timer, so the thread wakes up with its own priority.
func Sleep(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	_ = unix.ClockNanosleep(unix.CLOCK_MONOTONIC, 0, &ts, nil)
}
