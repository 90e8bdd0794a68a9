package daemon

import (
	"bytes"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// process is a process of the server.
type process struct {
	pid, ppid int
	// byCwd is true if the process was found by its working directory, so later scans find it again. A descendant with
	// another working directory is found only through its parent.
	byCwd bool
}

// scanner finds the processes of one server: those whose working directory is the data directory, and their
// descendants. All PostgreSQL processes and the commands they run start there. The parent PID is not enough, because
// each backend has its own session and is reparented when the postmaster dies (docs/development/proofs.md, hazard 7).
type scanner struct {
	sh    *shared
	proc  *procfs
	found []process
	all   []process
	ours  []uint64 // bitmap of PIDs
	// victims are the processes killed by the current kill procedure.
	victims []victim
	visit   func(pid int)
	stat    unix.Stat_t
}

const maxPid = 1 << 22 // PID_MAX_LIMIT on 64 bit

func newScanner(sh *shared) (*scanner, error) {
	proc, err := openProcfs()
	if err != nil {
		return nil, err
	}
	s := &scanner{
		sh:      sh,
		proc:    proc,
		found:   make([]process, 0, 4096),
		all:     make([]process, 0, 16384),
		ours:    make([]uint64, maxPid/64),
		victims: make([]victim, 0, 4096),
	}
	s.visit = s.visitProcess
	return s, nil
}

// scan returns the server's live processes. The slice is valid until the next scan.
func (s *scanner) scan() ([]process, error) {
	for _, p := range s.found {
		s.mark(p.pid, false)
	}
	s.found, s.all = s.found[:0], s.all[:0]
	if s.sh.dataIno.Load() == 0 {
		return nil, nil
	}
	if err := s.proc.each(s.visit); err != nil {
		return nil, err
	}
	s.addDescendants()
	return s.found, nil
}

func (s *scanner) visitProcess(pid int) {
	if s.spared(pid) {
		return
	}
	st, ok := s.proc.statLine(pid)
	if !ok || st.Dead() {
		return
	}
	p := process{pid: pid, ppid: st.PPID}
	if s.cwdMatches(pid) && s.isServer(pid, st) {
		p.byCwd = true
		s.found = append(s.found, p)
		s.mark(pid, true)
		return
	}
	s.all = append(s.all, p)
}

func (s *scanner) addDescendants() {
	for changed := true; changed; {
		changed = false
		for i := range s.all {
			p := &s.all[i]
			if p.pid != 0 && s.marked(p.ppid) {
				s.found = append(s.found, *p)
				s.mark(p.pid, true)
				p.pid = 0
				changed = true
			}
		}
	}
}

func (s *scanner) cwdMatches(pid int) bool {
	return s.proc.stat(pid, "/cwd", &s.stat) &&
		s.stat.Ino == s.sh.dataIno.Load() && s.stat.Dev == s.sh.dataDev.Load()
}

// isServer distinguishes the server's processes from those of an administrator working in the data directory. A process
// that runs the server's executable always counts. Any other process is excluded if it has a terminal, another user or
// an unrelated parent, like a script that restarts the server. A command run by the server either descends from it or
// has been orphaned. If a property cannot be read, the process counts as the server's.
func (s *scanner) isServer(pid int, st sys.ProcStat) bool {
	if s.runsServerProgram(pid) {
		return true
	}
	if st.TTY || st.PPID != 1 && !s.spared(st.PPID) { // PPID 0: it entered the container from outside
		return false
	}
	want := s.sh.uid.Load()
	if want <= 0 {
		return true
	}
	uid, _ := s.proc.statusFields(pid)
	return uid < 0 || int64(uid) == want
}

// hasPostmaster reports whether a process of the last scan is a live postmaster or descends from one. A postmaster has
// executed the server's program, whereas a backend is only forked.
func (s *scanner) hasPostmaster(pid int) bool {
	for range len(s.found) + 1 { // bounded, because PIDs may be reused during the walk
		st, ok := s.proc.statLine(pid)
		if !ok || s.spared(pid) {
			return false
		}
		if !st.Forked && s.cwdMatches(pid) && s.runsServerProgram(pid) {
			return true
		}
		pid = st.PPID
	}
	return false
}

// runsServerProgram compares the executable with that of the known server, and falls back to its name.
func (s *scanner) runsServerProgram(pid int) bool {
	if ino := s.sh.exeIno.Load(); ino != 0 {
		if s.proc.stat(pid, "/exe", &s.stat) && s.stat.Ino == ino && s.stat.Dev == s.sh.exeDev.Load() {
			return true
		}
	}
	return isPostgresName(s.proc.readlink(pid, "/exe"))
}

func isPostgresName(exe []byte) bool {
	exe = bytes.TrimSuffix(exe, []byte(" (deleted)"))
	base := exe[bytes.LastIndexByte(exe, '/')+1:]
	// also edb-postgres, .postgres-wrapped
	return bytes.Contains(base, []byte("postgres")) || bytes.Equal(base, []byte("postmaster"))
}

func (s *scanner) spared(pid int) bool {
	for i := range s.sh.spare {
		if s.sh.spare[i].Load() == int64(pid) {
			return true
		}
	}
	return false
}

func (s *scanner) mark(pid int, on bool) {
	if pid <= 0 || pid >= maxPid {
		return
	}
	if on {
		s.ours[pid/64] |= 1 << (pid % 64)
	} else {
		s.ours[pid/64] &^= 1 << (pid % 64)
	}
}

func (s *scanner) marked(pid int) bool {
	return pid > 0 && pid < maxPid && s.ours[pid/64]&(1<<(pid%64)) != 0
}

// kill verifies that the PID still refers to the scanned process, sends SIGKILL and tracks the process until it is
// gone. Tracking is needed because a scan misses a descendant outside the data directory once its parent is dead, and
// an exiting process that has released its working directory. kill returns false if the kernel denies permission.
func (s *scanner) kill(p process) bool {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		if err == unix.ESRCH || err == unix.EINVAL {
			return true
		}
		// No descriptor is available. Signal by PID, which was valid a moment ago.
		return unix.Kill(p.pid, unix.SIGKILL) != unix.EPERM
	}
	if !s.same(p) {
		_ = unix.Close(fd)
		return true
	}
	if unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) == unix.EPERM {
		_ = unix.Close(fd)
		return false
	}
	if len(s.victims) == cap(s.victims) {
		_ = unix.Close(fd) // the next scan finds it if it is in the data directory
		return true
	}
	s.victims = append(s.victims, victim{pid: p.pid, pidfd: fd})
	return true
}

func (s *scanner) same(p process) bool {
	if p.byCwd {
		return s.cwdMatches(p.pid)
	}
	st, ok := s.proc.statLine(p.pid)
	return ok && (st.PPID == p.ppid || st.PPID == 1 || s.spared(st.PPID))
}

// victim is a killed process that may not have exited yet.
type victim struct{ pid, pidfd int }

// dropExited stops tracking the victims that have exited.
func (s *scanner) dropExited() {
	kept := s.victims[:0]
	for _, v := range s.victims {
		if exited(v.pidfd, 0) {
			_ = unix.Close(v.pidfd)
			continue
		}
		kept = append(kept, v)
	}
	s.victims = kept
}

func (s *scanner) isVictim(pid int) bool {
	for _, v := range s.victims {
		if v.pid == pid {
			return true
		}
	}
	return false
}

// release clears the victims at the end of a kill procedure, when only stuck ones remain.
func (s *scanner) release() {
	for _, v := range s.victims {
		_ = unix.Close(v.pidfd)
	}
	s.victims = s.victims[:0]
}

// stuck reports whether a killed process is in uninterruptible sleep. It will never execute user code again, so it
// counts as down. It still holds files, so no server may be started.
func (s *scanner) stuck(pid int) bool {
	st, ok := s.proc.statLine(pid)
	if !ok || st.State != 'D' {
		return false
	}
	_, pending := s.proc.statusFields(pid)
	return pending
}

// updateDataDirID records the identity of the data directory, which may have been replaced. Scans compare working
// directories with it.
func (s *server) updateDataDirID() error {
	dev, ino, err := dataDirID(s.opts.DataDir)
	if err == nil {
		s.sh.dataDev.Store(dev)
		s.sh.dataIno.Store(ino)
	}
	return err
}

// dataDirID returns the device and inode of a directory, which may be reachable by several paths.
func dataDirID(path string) (dev, ino uint64, err error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, 0, fmt.Errorf("could not access the data directory: %w",
			&os.PathError{Op: "stat", Path: path, Err: err})
	}
	return st.Dev, st.Ino, nil
}
