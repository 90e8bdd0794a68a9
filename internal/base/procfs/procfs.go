// Package procfs reads what Linux reports about processes in /proc. A process can exit at any time, so most functions
// return a zero value for one that cannot be read. The fencer has its own readers, which keeps it auditable.
package procfs

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Path returns the path of a file in the directory of a process.
func Path(pid int, name string) string { return "/proc/" + strconv.Itoa(pid) + "/" + name }

func read(pid int, name string) string {
	b, _ := os.ReadFile(Path(pid, name))
	return string(b)
}

// PIDs returns all visible processes.
func PIDs() (pids []int, err error) {
	entries, err := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids, err
}

// Children returns the processes that the threads of a process have started.
func Children(pid int) (pids []int) {
	threads, _ := os.ReadDir(Path(pid, "task"))
	for _, thread := range threads {
		for child := range strings.FieldsSeq(read(pid, "task/"+thread.Name()+"/children")) {
			if n, err := strconv.Atoi(child); err == nil {
				pids = append(pids, n)
			}
		}
	}
	return pids
}

// CommandLine returns the arguments of a process, separated by zero bytes, or the title that has replaced them.
func CommandLine(pid int) string { return strings.TrimRight(read(pid, "cmdline"), "\x00 ") }

// Status holds fields of proc_pid_status(5). Unlike the command line, they can be read while the process is blocked in
// a page fault.
type Status struct {
	Name        string // of the program, at most 15 bytes
	State       byte   // zero if the process could not be read
	Parent, UID int
	// Blocked and Preempted count the voluntary and the involuntary context switches.
	Blocked, Preempted int64
}

// StatusOf returns the status of a process. The error wraps fs.ErrNotExist if there is no such process.
func StatusOf(pid int) (Status, error) {
	b, err := os.ReadFile(Path(pid, "status"))
	text := string(b)
	s := Status{
		Name:      field(text, "Name"),
		Parent:    int(number(text, "PPid")),
		UID:       int(number(text, "Uid")),
		Blocked:   number(text, "voluntary_ctxt_switches"),
		Preempted: number(text, "nonvoluntary_ctxt_switches"),
	}
	if state := field(text, "State"); state != "" {
		s.State = state[0]
	}
	return s, err
}

// Alive reports whether the process exists and is no zombie.
func (s Status) Alive() bool { return s.State != 0 && s.State != 'Z' && s.State != 'X' }

// field returns the value in the line "name: value", or "".
func field(text, name string) string {
	for line := range strings.Lines(text) {
		if key, value, _ := strings.Cut(line, ":"); key == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// number returns the first number of a field, or zero.
func number(text, name string) int64 {
	first, _, _ := strings.Cut(field(text, name), "\t")
	n, _ := strconv.ParseInt(first, 10, 64)
	return n
}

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
	counters := read(pid, "io")
	a := Activity{Read: number(counters, "rchar"), Written: number(counters, "wchar")}
	if s, _ := StatusOf(pid); s.State == 'D' {
		a.DiskWaits = s.Blocked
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

// ScheduleOf returns how the kernel runs a process. One that cgroup v2 has frozen has the state 't'.
func ScheduleOf(pid int) pgstate.Schedule {
	s, _ := StatusOf(pid)
	if !s.Alive() {
		return pgstate.Schedule{}
	}
	if s.State == 'S' && frozen(pid) {
		s.State = 't'
	}
	return pgstate.Schedule{State: s.State, Switches: s.Blocked + s.Preempted}
}

// frozen reports whether a sleeping process is in the freezer of cgroup v2, which the kernel may have inlined.
func frozen(pid int) bool {
	function := read(pid, "wchan")
	return function == "do_freezer_trap" || function == "get_signal"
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
