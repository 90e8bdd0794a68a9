package cluster

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Usage is the CPU time that processes have used so far, and their proportional set size (PSS) in bytes.
type Usage struct {
	CPU time.Duration
	PSS int64
}

// UsageOf returns the total usage of the processes. Unlike Process.CPU, it is not rounded to clock ticks.
func UsageOf(all []Process) (total Usage, err error) {
	for _, p := range all {
		const schedulerClock = 2 // the encoding of clock_getcpuclockid(3)
		var ts unix.Timespec
		if err := unix.ClockGettime(int32(^p.PID<<3|schedulerClock), &ts); err != nil {
			return total, fmt.Errorf("could not read the CPU time of process %d: %w", p.PID, err)
		}
		rollup, err := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/smaps_rollup")
		if err != nil {
			return total, fmt.Errorf("could not read the memory of process %d: %w", p.PID, err)
		}
		var kib int64
		_, rest, _ := strings.Cut(string(rollup), "\nPss:")
		if _, err := fmt.Sscan(rest, &kib); err != nil {
			return total, fmt.Errorf("could not parse the memory of process %d: %w", p.PID, err)
		}
		total.CPU += time.Duration(ts.Nano())
		total.PSS += kib << 10
	}
	return total, nil
}

// Usage returns the total usage of all running etcd members.
func (e *Etcd) Usage() (Usage, error) {
	var all []Process
	for _, m := range e.Members {
		found, err := m.processes()
		if err != nil {
			return Usage{}, err
		}
		all = append(all, found...)
	}
	return UsageOf(all)
}
