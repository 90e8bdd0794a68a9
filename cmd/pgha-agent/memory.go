package main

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

// limitProcs runs the agent's Go code on one thread at a time. All its work is short or blocks, and with more threads
// every wake-up of an idle agent would wake a second thread that finds no work. A thread that blocks in a system call
// releases its processor anyway. An explicit value also stops the runtime from rereading the CPU limit every second,
// which would be an idle agent's most frequent activity.
func limitProcs() { runtime.GOMAXPROCS(1) }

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
