package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const cgroupRoot = "/sys/fs/cgroup"

// Limit is a control group that limits a member's processes, as a container's does.
type Limit struct{ dir string }

// LimitCPU limits all processes of the member to a number of cores.
func (m *Member) LimitCPU(cores float64) (*Limit, error) {
	const periodMicroseconds = 100000
	quota := strconv.Itoa(int(cores * periodMicroseconds))
	if unifiedCgroups() {
		return m.limit("", "cpu.max", quota)
	}
	return m.limit("cpu", "cpu.cfs_quota_us", quota)
}

// LimitDisk limits the member's write requests per second. The member must be in Options.Disks.
func (m *Member) LimitDisk(requests int) (*Limit, error) {
	var stat unix.Stat_t
	if err := unix.Stat(m.Volume(), &stat); err != nil {
		return nil, err
	}
	device := fmt.Sprintf("%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev))
	if unifiedCgroups() {
		return m.limit("", "io.max", fmt.Sprintf("%s wiops=%d", device, requests))
	}
	return m.limit("blkio", "blkio.throttle.write_iops_device", fmt.Sprintf("%s %d", device, requests))
}

// LimitMemory limits a process and its future children to a number of bytes.
func LimitMemory(pid int, bytes int64) (*Limit, error) {
	parent := filepath.Join(cgroupRoot, "memory")
	if unifiedCgroups() {
		parent = cgroupRoot
	}
	dir, err := os.MkdirTemp(parent, "pgha-test-")
	if err != nil {
		return nil, fmt.Errorf("could not create a control group: %w", err)
	}
	for _, file := range []string{"memory.swap.max", "memory.swappiness"} {
		_ = os.WriteFile(filepath.Join(dir, file), []byte("0"), 0) // at most one of them exists
	}
	l := &Limit{dir}
	readable := os.Chmod(dir, 0o755) // as under systemd, the process can read its limit
	if err := errors.Join(readable, l.SetMemory(bytes), moveProcess(dir, strconv.Itoa(pid))); err != nil {
		return nil, errors.Join(err, l.Remove())
	}
	return l, nil
}

// SetMemory changes the limit of LimitMemory.
func (l *Limit) SetMemory(bytes int64) error {
	file := "memory.limit_in_bytes"
	if unifiedCgroups() {
		file = "memory.max"
	}
	return os.WriteFile(filepath.Join(l.dir, file), fmt.Append(nil, bytes), 0)
}

// OOMKills returns the number of processes that were killed for exceeding the limit of LimitMemory.
func (l *Limit) OOMKills() (n int) {
	file := "memory.oom_control"
	if unifiedCgroups() {
		file = "memory.events"
	}
	text, _ := os.ReadFile(filepath.Join(l.dir, file))
	_, count, _ := strings.Cut(string(text), "oom_kill ")
	_, _ = fmt.Sscan(count, &n)
	return n
}

func unifiedCgroups() bool {
	_, err := os.Stat(filepath.Join(cgroupRoot, "cgroup.controllers"))
	return err == nil
}

func (m *Member) limit(hierarchy, file, value string) (*Limit, error) {
	processes, err := m.Processes(Node)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(filepath.Join(cgroupRoot, hierarchy), "pgha-test-")
	if err != nil {
		return nil, fmt.Errorf("could not create a control group: %w", err)
	}
	l := &Limit{dir}
	err = os.WriteFile(filepath.Join(dir, file), []byte(value), 0)
	for _, p := range processes {
		// With cgroup v1, a real-time thread such as the fencer's cannot join. Limits do not apply to it anyway.
		if moved := moveProcess(dir, strconv.Itoa(p.PID)); !errors.Is(moved, unix.EINVAL) {
			err = errors.Join(err, moved)
		}
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not limit %s: %w", m.Name, err), l.Remove())
	}
	return l, nil
}

func moveProcess(dir, pid string) error {
	if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(pid), 0); !errors.Is(err, unix.ESRCH) {
		return err
	}
	return nil
}

// Throttled reports whether the processes have reached their CPU limit.
func (l *Limit) Throttled() bool {
	stat, _ := os.ReadFile(filepath.Join(l.dir, "cpu.stat"))
	return strings.Contains(string(stat), "nr_throttled ") && !strings.Contains(string(stat), "nr_throttled 0\n")
}

// Remove ends the limit.
func (l *Limit) Remove() error {
	var err error
	for range 1000 { // processes are started meanwhile, and those that are exiting cannot be moved
		pids, _ := os.ReadFile(filepath.Join(l.dir, "cgroup.procs"))
		for pid := range strings.FieldsSeq(string(pids)) {
			_ = moveProcess(filepath.Dir(l.dir), pid) // a failure keeps the group from being removed
		}
		if err = os.Remove(l.dir); err == nil {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	return fmt.Errorf("could not remove the control group: %w", err)
}
