package daemon

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// isRunning reports whether a process exists and is not a zombie.
func isRunning(pid int) bool {
	line, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return false
	}
	st, ok := sys.ParseStat(line)
	return ok && !st.Dead()
}

// procfs reads /proc without allocating, because the deadline thread uses it. It is not safe for concurrent use.
type procfs struct {
	statx unix.Statx_t
	fd    int
	dents [32 << 10]byte
	line  [2048]byte
	path  [64]byte
}

func openProcfs() (*procfs, error) {
	fd, err := unix.Open("/proc", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("could not open /proc: %w", err)
	}
	return &procfs{fd: fd}, nil
}

// each calls fn with every PID.
func (p *procfs) each(fn func(pid int)) error {
	if _, err := unix.Seek(p.fd, 0, unix.SEEK_SET); err != nil {
		return fmt.Errorf("could not scan /proc: %w", err)
	}
	for {
		n, err := unix.Getdents(p.fd, p.dents[:])
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return fmt.Errorf("could not scan /proc: %w", err)
		}
		if n <= 0 {
			return nil
		}
		for buf := p.dents[:n]; len(buf) >= 19; {
			// struct linux_dirent64: ino 8, off 8, reclen 2, type 1, name.
			reclen := int(binary.NativeEndian.Uint16(buf[16:18]))
			if reclen < 19 || reclen > len(buf) {
				break
			}
			if name := buf[19:reclen]; name[0] >= '1' && name[0] <= '9' {
				fn(int(sys.Atoi(name)))
			}
			buf = buf[reclen:]
		}
	}
}

// name builds "<pid><suffix>\0" in the path buffer.
func (p *procfs) name(pid int, suffix string) *byte {
	b := strconv.AppendInt(p.path[:0], int64(pid), 10)
	b = append(b, suffix...)
	b = append(b, 0)
	return &b[0]
}

// stat returns the device and inode of an entry under /proc/<pid>, following the magic links cwd and exe. It never
// contacts a file server, because some process may be working on a dead network mount.
func (p *procfs) stat(pid int, suffix string, st *unix.Stat_t) bool {
	const flags = unix.AT_STATX_DONT_SYNC | unix.AT_NO_AUTOMOUNT
	_, _, errno := unix.Syscall6(unix.SYS_STATX, uintptr(p.fd),
		uintptr(unsafe.Pointer(p.name(pid, suffix))), flags, unix.STATX_INO, uintptr(unsafe.Pointer(&p.statx)), 0)
	st.Ino, st.Dev = p.statx.Ino, unix.Mkdev(p.statx.Dev_major, p.statx.Dev_minor)
	return errno == 0
}

// read reads a small file under /proc/<pid> into the line buffer.
func (p *procfs) read(pid int, suffix string) []byte {
	fd, _, errno := unix.Syscall6(unix.SYS_OPENAT, uintptr(p.fd),
		uintptr(unsafe.Pointer(p.name(pid, suffix))), unix.O_RDONLY|unix.O_CLOEXEC, 0, 0, 0)
	if errno != 0 {
		return nil
	}
	n, err := unix.Read(int(fd), p.line[:])
	_ = unix.Close(int(fd))
	if err != nil || n <= 0 {
		return nil
	}
	return p.line[:n]
}

// stopChildren sends SIGSTOP to the children of a stopped postmaster within half a millisecond. A scan takes several
// milliseconds, and a thread without priority is preempted after the first one or two until all busy backends have run
// and responded to clients. Nothing is killed here, so the scan still sees the process tree and finds any process that
// this misses. The PIDs cannot be reused, because a stopped parent does not reap its children.
func (p *procfs) stopChildren(pid int) {
	name := strconv.AppendInt(p.path[:0], int64(pid), 10)
	name = append(strconv.AppendInt(append(name, "/task/"...), int64(pid), 10), "/children\x00"...)
	fd, _, errno := unix.Syscall6(unix.SYS_OPENAT, uintptr(p.fd), uintptr(unsafe.Pointer(&name[0])),
		unix.O_RDONLY|unix.O_CLOEXEC, 0, 0, 0)
	if errno != 0 {
		return // the kernel does not provide this file
	}
	defer func() { _ = unix.Close(int(fd)) }()
	child := 0
	for {
		n, err := unix.Read(int(fd), p.line[:])
		if err != nil || n <= 0 {
			return
		}
		for _, c := range p.line[:n] {
			if c != ' ' {
				child = child*10 + int(c-'0')
				continue
			}
			_ = unix.Kill(child, unix.SIGSTOP)
			child = 0
		}
	}
}

// readlink reads a magic link into the line buffer.
func (p *procfs) readlink(pid int, suffix string) []byte {
	n, _, errno := unix.Syscall6(unix.SYS_READLINKAT, uintptr(p.fd),
		uintptr(unsafe.Pointer(p.name(pid, suffix))), uintptr(unsafe.Pointer(&p.line[0])), uintptr(len(p.line)), 0, 0)
	if errno != 0 {
		return nil
	}
	return p.line[:n]
}

func (p *procfs) statLine(pid int) (sys.ProcStat, bool) { return sys.ParseStat(p.read(pid, "/stat")) }

// statusFields returns the effective UID of a process and whether SIGKILL is pending.
func (p *procfs) statusFields(pid int) (uid int, killPending bool) {
	uid = -1
	status := p.read(pid, "/status")
	if f := statusField(status, "\nUid:"); f != nil {
		// real, effective, saved, file system
		if _, after, ok := bytes.Cut(f, []byte{'\t'}); ok {
			uid = int(sys.Atoi(after))
		}
	}
	for _, key := range [...]string{"\nSigPnd:", "\nShdPnd:"} {
		if f := statusField(status, key); len(f) >= 3 {
			// The mask is hexadecimal. SIGKILL is bit 8, so it is pending if the third digit from the end is odd.
			killPending = killPending || strings.IndexByte("13579bdf", f[len(f)-3]) >= 0
		}
	}
	return uid, killPending
}

func statusField(status []byte, key string) []byte {
	i := bytes.Index(status, []byte(key))
	if i < 0 {
		return nil
	}
	rest := status[i+len(key):]
	if end := bytes.IndexByte(rest, '\n'); end >= 0 {
		rest = rest[:end]
	}
	return bytes.TrimLeft(rest, "\t ")
}
