package daemon

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"golang.org/x/sys/unix"
)

// Values of State.Priority.
const (
	priorityFIFO   = "fifo"
	priorityNice   = "nice"
	priorityNormal = "normal"
)

const (
	// fifoLevel is above ordinary real-time work and below the kernel's watchdog threads.
	fifoLevel = 20
	bestNice  = -20
	// serverNice lets the fencer and the agent run first and still leaves the server a fair share next to commands that
	// are run in its container.
	serverNice   = 5
	memoryLimit  = 192 << 20
	spareThreads = 6
)

// prepareRuntime keeps the Go runtime from delaying the deadline thread. Automatic garbage collection is disabled,
// because it stops the world using threads of normal priority. maybeCollect collects when the deadline is far away.
// There are always more Ps than busy threads, so the deadline thread never waits for one. A fixed GOMAXPROCS also
// disables the runtime's automatic adjustment, which stops the world too.
func prepareRuntime() {
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(memoryLimit)
	runtime.GOMAXPROCS(max(spareThreads, runtime.NumCPU()+2))
}

// harden protects the process from the OOM killer and from paging. It returns the requests that failed.
func harden() []string {
	var problems []string
	record := func(desc string, err error) {
		if err != nil {
			problems = append(problems, desc+": "+err.Error())
		}
	}
	record("could not set oom_score_adj to -1000", os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0))
	// MCL_ONFAULT locks only pages that are touched, which includes those of the warm-up scan. Without it, the whole
	// binary and the runtime's reserved memory would be paged in.
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_ONFAULT); err != nil {
		record("could not lock memory", err)
	}
	return problems
}

// takePriority gives the calling thread the highest available priority. The thread must be locked to its goroutine.
// Children do not inherit the priority.
func takePriority() (string, []string) {
	err := setSched(0, unix.SCHED_FIFO, fifoLevel, 0)
	if err == nil {
		return priorityFIFO, nil
	}
	problems := []string{fmt.Sprintf("could not set scheduling policy %s: %v", priorityFIFO, err)}
	if err := setSched(0, unix.SCHED_NORMAL, 0, bestNice); err != nil {
		return priorityNormal, append(problems, fmt.Sprintf("could not set nice value %d: %v", bestNice, err))
	}
	return priorityNice, problems
}

// boostOtherThreads lowers the nice value of all existing threads, so that none is descheduled for long while it holds
// a runtime lock. It ignores errors, because takePriority reports the same missing privilege.
func boostOtherThreads() {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return
	}
	for _, task := range tasks {
		if tid, err := strconv.Atoi(task.Name()); err == nil {
			_ = setSched(tid, unix.SCHED_NORMAL, 0, bestNice)
		}
	}
}

func setSched(tid int, policy, level uint32, nice int32) error {
	attr := unix.SchedAttr{
		Size:     unix.SizeofSchedAttr,
		Policy:   policy,
		Flags:    unix.SCHED_FLAG_RESET_ON_FORK,
		Nice:     nice,
		Priority: level,
	}
	return unix.SchedSetAttr(tid, &attr, 0)
}

// reniceServer lowers the server's priority in a container, where the agent and usually the fencer cannot raise their
// own. Busy backends could otherwise starve both, and keep responding for most of the safety margin. On a host, the
// server would also yield to unrelated processes.
func (s *server) reniceServer(pid int) error {
	if !s.isInit {
		return nil
	}
	if err := unix.Setpriority(unix.PRIO_PROCESS, pid, serverNice); err != nil {
		return fmt.Errorf("could not set the server's nice value to %d: %w", serverNice, err)
	}
	return nil
}

// resetOOM gives a child the oom_score_adj that this process had before harden. The fencer's protection must not change
// which PostgreSQL processes the OOM killer selects.
func resetOOM(pid int, score []byte) error {
	if len(score) == 0 {
		return nil
	}
	if err := os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", score, 0); err != nil {
		return fmt.Errorf("could not reset oom_score_adj of the child process: %w", err)
	}
	return nil
}
