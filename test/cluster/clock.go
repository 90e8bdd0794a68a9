package cluster

import (
	"context"
	"time"

	"golang.org/x/sys/unix"
)

// Mono returns CLOCK_MONOTONIC, the clock shared by all writers, faults and processes of this machine.
func Mono() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic("cluster: CLOCK_MONOTONIC is not readable: " + err.Error())
	}
	return time.Duration(ts.Nano())
}

// pollInterval is short compared with every timeout, and long enough to use little CPU.
const pollInterval = 50 * time.Millisecond

// poll calls cond until it returns true, ctx ends, or the timeout passes. It always returns the last state that cond
// reported.
func poll(ctx context.Context, timeout time.Duration, cond func(context.Context) (bool, string)) (string, bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	state := "never checked"
	for {
		done, now := cond(ctx)
		if ctx.Err() == nil || done {
			// A check that the deadline interrupted reports the deadline, not the state of the cluster.
			state = now
		}
		if done {
			return state, true
		}
		select {
		case <-ctx.Done():
			return state, false
		case <-tick.C:
		}
	}
}
