package sys

import (
	"bytes"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// ProcStat holds the fields of /proc/<pid>/stat that the fencer uses.
type ProcStat struct {
	State byte
	PPID  int
	TTY   bool
	Start int64 // clock ticks since boot
	// Forked is true if the process has not called exec since it was forked.
	Forked bool
}

const pfForkNoExec = 0x40 // PF_FORKNOEXEC, which ps(1) shows as flag 1

// ParseStat parses a stat line. The command name is in parentheses and may itself contain parentheses and spaces, so
// fields are counted from the last closing parenthesis.
func ParseStat(line []byte) (ProcStat, bool) {
	i := bytes.LastIndexByte(line, ')')
	if i < 0 || i+2 >= len(line) {
		return ProcStat{}, false
	}
	var st ProcStat
	field := 3
	rest := line[i+2:]
	for len(rest) > 0 {
		end := bytes.IndexByte(rest, ' ')
		token := rest
		if end >= 0 {
			token, rest = rest[:end], rest[end+1:]
		} else {
			rest = nil
		}
		switch field {
		case 3:
			if len(token) != 1 {
				return ProcStat{}, false
			}
			st.State = token[0]
		case 4:
			st.PPID = int(Atoi(token))
		case 7:
			st.TTY = Atoi(token) != 0
		case 9:
			st.Forked = Atoi(token)&pfForkNoExec != 0
		case 22:
			st.Start = Atoi(token)
			return st, true
		}
		field++
	}
	return ProcStat{}, false
}

// Atoi parses a decimal number without allocating. It stops at the first non-digit.
func Atoi(b []byte) int64 {
	var n int64
	neg := false
	for i, c := range b {
		if i == 0 && c == '-' {
			neg = true
			continue
		}
		if c < '0' || c > '9' || n > 1<<52 {
			break
		}
		n = n*10 + int64(c-'0')
	}
	if neg {
		return -n
	}
	return n
}

// Dead reports whether the process is a zombie or dead. Such a process has no memory, descriptors or working directory.
func (st ProcStat) Dead() bool { return st.State == 'Z' || st.State == 'X' || st.State == 'x' }

// ProcessStartTime returns the start time of a process in clock ticks since boot. Together with the PID, it identifies
// the process uniquely.
func ProcessStartTime(pid int) (int64, error) {
	line, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, fmt.Errorf("could not read process start time: %w", err)
	}
	st, ok := ParseStat(line)
	if !ok {
		return 0, fmt.Errorf("could not parse /proc/%d/stat", pid)
	}
	return st.Start, nil
}

// FileID returns the device and inode of a file, which distinguish it from a newer file at the same path, or "" after
// an error. IDs are compared only while both files are in use, so the inode cannot have been reused.
func FileID(path string) string {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return ""
	}
	return fmt.Sprintf("%x:%x", st.Dev, st.Ino)
}

// DescriptorPath returns a path for an open file of the process that uses the path.
func DescriptorPath(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// ProgramFD is the descriptor from which an agent executes the fencer's program.
const ProgramFD = 3

// SelfExe is the executable of this process, even after its file was replaced.
const SelfExe = "/proc/self/exe"
