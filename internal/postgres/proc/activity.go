package proc

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Activity holds counters that change while a process reads, writes or syncs files. They stay the same while it sleeps,
// polls, or is blocked in one system call. Counters that cannot be read are zero.
type Activity struct {
	Read, Written int64 // bytes
	// DiskWaits is the number of times that the process has blocked. It is set only while the process waits for a disk,
	// because fsync transfers no bytes, and because a polling process blocks repeatedly too.
	DiskWaits int64
}

// ActivityOf returns the current counters of a process.
func ActivityOf(pid int) Activity {
	counters, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	a := Activity{Read: counter(counters, "rchar"), Written: counter(counters, "wchar")}
	if strings.Contains(string(status), "\nState:\tD") {
		a.DiskWaits = counter(status, "voluntary_ctxt_switches")
	}
	return a
}

// TreeActivity returns the sum of the counters of a process and its descendants.
func TreeActivity(pid int) Activity {
	sum := ActivityOf(pid)
	for _, child := range Children(pid) {
		a := TreeActivity(child)
		sum.Read += a.Read
		sum.Written += a.Written
		sum.DiskWaits += a.DiskWaits
	}
	return sum
}

// counter returns the number in the line "name: number" of a file in /proc, or zero.
func counter(text []byte, name string) int64 {
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			n, _ := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
			return n
		}
	}
	return 0
}

// Children returns the direct children of a process, or nil if they cannot be read.
func Children(pid int) (pids []int) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	for field := range strings.FieldsSeq(string(b)) {
		if n, err := strconv.Atoi(field); err == nil {
			pids = append(pids, n)
		}
	}
	return pids
}
