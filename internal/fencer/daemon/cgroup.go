package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// cgroups creates a new cgroup v2 for each server start, so the kernel can kill all processes in one step without
// racing a fork. A cgroup is never reused: after cgroup.kill, some kernels kill every process that is later started in
// it.
type cgroups struct {
	base  string // path of the fencer's cgroup; empty if unusable
	count int
}

// serverCgroup is the cgroup of one server run.
type serverCgroup struct {
	path string
	dir  *os.File // passed to clone
	fds  groupFDs
}

// groupFDs holds open files of a server's cgroup, so that a kill needs no path lookup.
type groupFDs struct{ kill, events int }

func noGroup() groupFDs { return groupFDs{kill: -1, events: -1} }

func openGroupFDs(path string) (groupFDs, error) {
	kill, err := unix.Open(filepath.Join(path, "cgroup.kill"), unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return noGroup(), fmt.Errorf("could not open cgroup.kill: %w", err)
	}
	events, err := unix.Open(filepath.Join(path, "cgroup.events"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		_ = unix.Close(kill)
		return noGroup(), fmt.Errorf("could not open cgroup.events: %w", err)
	}
	return groupFDs{kill: kill, events: events}, nil
}

func (g groupFDs) close() {
	for _, fd := range []int{g.kill, g.events} {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
}

// populated reports whether the cgroup contains a process other than a zombie.
func (g groupFDs) populated(buf []byte) bool {
	if g.events < 0 {
		return false
	}
	n, err := unix.Pread(g.events, buf, 0)
	return err == nil && n > 0 && bytes.Contains(buf[:n], []byte("populated 1"))
}

// findCgroups finds a cgroup v2 in which this process may create children. If it returns an error, the server is killed
// by scanning /proc instead.
func findCgroups() (*cgroups, error) {
	base, err := ownCgroup()
	if err != nil {
		return &cgroups{}, err
	}
	g := &cgroups{base: base}
	probe, err := g.next()
	if err != nil {
		return &cgroups{}, err
	}
	probe.close()
	g.removeAbandoned()
	return g, removeCgroup(probe.path)
}

// ownCgroup returns the directory of this process's cgroup v2.
func ownCgroup() (string, error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return "", fmt.Errorf("cgroup: %w", err)
	}
	membership, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", fmt.Errorf("cgroup: %w", err)
	}
	dir := cgroupDir(string(mounts), string(membership))
	if dir == "" {
		return "", errors.New("cgroup: cgroup v2 is not mounted")
	}
	return dir, nil
}

// DelegateCgroup moves this process of root into a child cgroup in which the user can create cgroups, so that a fencer
// that runs as that user has them. The limits of the parent still apply. All members of the user share the cgroup, and
// it is never removed.
func DelegateCgroup(uid, gid int) error {
	parent, err := ownCgroup()
	if err != nil {
		return err
	}
	dir := filepath.Join(parent, "pgha."+strconv.Itoa(uid))
	procs := filepath.Join(dir, "cgroup.procs")
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return errors.Join(os.Chown(dir, uid, gid), os.Chown(procs, uid, gid), os.WriteFile(procs, []byte("0"), 0))
}

// removeAbandoned removes the empty cgroups of killed fencers. The kernel refuses to remove a populated one.
func (g *cgroups) removeAbandoned() {
	names, err := filepath.Glob(filepath.Join(g.base, "pgha-*-*-*"))
	if err != nil {
		return
	}
	for _, name := range names {
		pid, err := strconv.Atoi(strings.Split(filepath.Base(name), "-")[1])
		if err == nil && unix.Kill(pid, 0) == unix.ESRCH {
			_ = removeCgroup(name)
		}
	}
}

// cgroupDir returns the directory of a process's cgroup v2, given the mount table and the process's /proc/<pid>/cgroup.
// In a cgroup namespace or with a partial mount, the root of the mount is a prefix of the cgroup path.
func cgroupDir(mounts, membership string) string {
	cgroupPath := ""
	for line := range strings.Lines(membership) {
		if rest, ok := strings.CutPrefix(strings.TrimSpace(line), "0::"); ok {
			cgroupPath = rest
		}
	}
	if cgroupPath == "" {
		return ""
	}
	for line := range strings.Lines(mounts) {
		left, right, ok := strings.Cut(line, " - ")
		fields := strings.Fields(left)
		if !ok || len(fields) < 5 || !strings.HasPrefix(right, "cgroup2 ") {
			continue
		}
		root, point := fields[3], fields[4]
		if root == "/" {
			return filepath.Join(point, cgroupPath)
		}
		if rel, ok := strings.CutPrefix(cgroupPath, root); ok {
			return filepath.Join(point, rel)
		}
	}
	return ""
}

func (g *cgroups) usable() bool { return g.base != "" }

// next creates the cgroup for the next start.
func (g *cgroups) next() (*serverCgroup, error) {
	g.count++
	// The PID and the time since boot keep the name unique across fencer restarts.
	return g.make(strconv.Itoa(os.Getpid()) + "-" + strconv.FormatInt(int64(fencer.Now()), 36) + "-" +
		strconv.Itoa(g.count))
}

func (g *cgroups) make(name string) (*serverCgroup, error) {
	path := filepath.Join(g.base, "pgha-"+name)
	if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, fmt.Errorf("cgroup: %w", err)
	}
	c, err := openCgroup(path)
	if err != nil {
		return nil, errors.Join(err, removeCgroup(path))
	}
	return c, nil
}

// openCgroup opens the files needed to start a process in a cgroup and to kill it. The cgroup may belong to an earlier
// fencer.
func openCgroup(path string) (*serverCgroup, error) {
	fds, err := openGroupFDs(path)
	if err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err != nil {
		fds.close()
		return nil, fmt.Errorf("cgroup: %w", err)
	}
	return &serverCgroup{path: path, dir: dir, fds: fds}, nil
}

func (c *serverCgroup) close() {
	_ = c.dir.Close()
	c.fds.close()
}

// removeCgroup fails with EBUSY while the cgroup contains a process, even a stuck one. It ignores a path that is not a
// server's cgroup, which only a modified state file can contain.
func removeCgroup(path string) error {
	var fs unix.Statfs_t
	if unix.Statfs(path, &fs) != nil || fs.Type != unix.CGROUP2_SUPER_MAGIC ||
		!strings.HasPrefix(filepath.Base(path), "pgha-") {
		return nil //nolint:nilerr // the cgroup is already gone
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("cgroup: %w", err)
	}
	return nil
}

// inCgroup reports whether a process is in the cgroup at path.
func inCgroup(pid int, path string) bool {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return false
	}
	membership, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cgroup")
	if err != nil {
		return false
	}
	return path != "" && cgroupDir(string(mounts), string(membership)) == path
}
