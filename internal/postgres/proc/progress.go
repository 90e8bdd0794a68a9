package proc

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Schedule describes how the kernel runs a process, as documented in proc_pid_status(5).
type Schedule struct {
	// State is 'R' while the process can run, 'S' while it sleeps, 'D' while it waits for a disk, and 'T' or 't' while
	// it is stopped. A process that cgroup v2 has frozen has 't'. It is zero if the process does not exist.
	State byte
	// Switches counts its context switches. It stays the same while the process is blocked in one system call.
	Switches int64
}

// ScheduleOf returns the current Schedule of a process. Unlike its command line, that can be read while the process is
// blocked in a page fault.
func ScheduleOf(pid int) Schedule {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, state, _ := strings.Cut(string(status), "\nState:\t")
	if state == "" || state[0] == 'Z' || state[0] == 'X' {
		return Schedule{}
	}
	if state[0] == 'S' && frozen(pid) {
		state = "t"
	}
	return Schedule{
		state[0], counter(status, "voluntary_ctxt_switches") + counter(status, "nonvoluntary_ctxt_switches"),
	}
}

// frozen reports whether a sleeping process is in the freezer of cgroup v2, which the kernel may have inlined.
func frozen(pid int) bool {
	function, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", pid))
	return string(function) == "do_freezer_trap" || string(function) == "get_signal"
}

// DeviceRequests returns the numbers of reads and of writes and flushes that a block device has completed, in a form
// that is only compared. Both are empty if the file system has no block device of its own, as with NFS, Btrfs and ZFS.
func DeviceRequests(device uint64) (reads, writes string) {
	// The fields are described in the kernel's Documentation/block/stat.rst.
	const readsField, writesField, flushesField = 0, 4, 15
	text, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device)))
	fields := append(strings.Fields(string(text)), make([]string, flushesField+1)...)
	return fields[readsField], strings.TrimSpace(fields[writesField] + " " + fields[flushesField])
}
