package agentcmd

import (
	"bufio"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

// trimDelay is the time after which startup is over and its memory can be released.
const trimDelay = 10 * time.Second

// setMaxProcs sets how many threads may run Go code at the same time.
//
// One is enough while no operation runs: the agent's own work is short or waits, a blocking system call releases its
// slot, and the runtime preempts a busy task or service. With more, every wake-up of an idle agent would also wake a
// second thread. An operation may compute for hours, so it gets a second thread and does not delay the lease by a time
// slice at every step. An explicit value also stops the runtime from recomputing the default every second.
func setMaxProcs(operationRunning bool) {
	procs := 1
	if operationRunning {
		procs = 2
	}
	runtime.GOMAXPROCS(procs)
}

// trimMemory releases memory that only startup needed: free heap, and the pages of the executable that initialization
// touched (it contains an etcd server that the agent never runs). These pages are read-only and file-backed, so
// dropping them costs a page fault at most.
func trimMemory() {
	debug.FreeOSMemory()
	self, err := os.Executable()
	if err != nil {
		return
	}
	f, err := os.Open("/proc/self/maps")
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		if start, size, ok := readOnlyRange(lines.Text(), self); ok {
			_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, start, size, syscall.MADV_DONTNEED)
		}
	}
}

// readOnlyRange parses one line of /proc/self/maps. ok is true only for a read-only mapping of the file, whose pages
// the kernel can always read again.
func readOnlyRange(line, file string) (start, size uintptr, ok bool) {
	fields := strings.Fields(line)
	if len(fields) < 6 || fields[5] != file || !strings.HasPrefix(fields[1], "r-") {
		return 0, 0, false
	}
	from, to, _ := strings.Cut(fields[0], "-")
	a, err1 := strconv.ParseUint(from, 16, int(8*unsafe.Sizeof(uintptr(0))))
	b, err2 := strconv.ParseUint(to, 16, int(8*unsafe.Sizeof(uintptr(0))))
	if err1 != nil || err2 != nil || b <= a {
		return 0, 0, false
	}
	return uintptr(a), uintptr(b - a), true
}
