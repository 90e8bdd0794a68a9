package proc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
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

// KillAsync kills the asynchronous processes that pgBackRest has started for the server in dataDir, with their workers.
// They detach from the server, and outlive it. An interrupted file is transferred again by the next call.
func KillAsync(dataDir string) (err error) {
	lines, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, path := range lines {
		line, _ := os.ReadFile(path) // empty after the exit
		args := strings.Split(string(line), "\x00")
		async := slices.Contains(args, "archive-push:async") || slices.Contains(args, "archive-get:async")
		if !async || !slices.Contains(args, "--pg1-path="+dataDir) && !slices.Contains(args, dataDir+"/pg_wal") {
			continue
		}
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		if group, _ := syscall.Getpgid(pid); group > 1 && group != syscall.Getpgrp() {
			if failure := syscall.Kill(-group, syscall.SIGKILL); failure != nil && !errors.Is(failure, syscall.ESRCH) {
				err = fmt.Errorf("could not end process %d of pgBackRest: %w", pid, failure)
			}
		}
	}
	return err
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
