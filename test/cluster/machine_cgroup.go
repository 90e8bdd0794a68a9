package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
)

// machineGroup holds the directories of a machine's control groups. Without cgroup v1 they are all the same.
type machineGroup struct{ unified, cpu, memory, io string }

func newMachineGroup(name string) *machineGroup {
	in := func(hierarchy string) string { return filepath.Join(cgroupRoot, byVersion(hierarchy, ""), name) }
	return &machineGroup{unified: in("unified"), cpu: in("cpu"), memory: in("memory"), io: in("blkio")}
}

// byVersion returns the text for the version of cgroups that has the controllers.
func byVersion(v1, v2 string) string {
	if unifiedCgroups() {
		return v2
	}
	return v1
}

func (g *machineGroup) dirs() []string {
	return slices.Compact([]string{g.unified, g.cpu, g.memory, g.io})
}

func (g *machineGroup) create() error {
	for _, dir := range g.dirs() {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
	}
	_ = writeControl(g.cpu, "cpu.rt_runtime_us", "20000") // where it exists, the fencer's priority needs it
	return writeControl(g.cpu, byVersion("cpu.shares", "cpu.weight"), byVersion("100", "10"))
}

func writeControl(dir, file, value string) error {
	return os.WriteFile(filepath.Join(dir, file), []byte(value), 0)
}

// change writes a control file, and waits until the kernel reports the event.
func (g *machineGroup) change(ctx context.Context, file, value, event string) error {
	if err := writeControl(g.unified, file, value); err != nil {
		return err
	}
	state, ok := poll(ctx, verifyTimeout, func(context.Context) (bool, string) {
		events, err := os.ReadFile(filepath.Join(g.unified, "cgroup.events"))
		return strings.Contains(string(events), event), fmt.Sprintf("%q, error: %v", events, err)
	})
	if !ok {
		return fmt.Errorf("%s of %s had no effect: %s", file, g.unified, state)
	}
	return nil
}

// Foreground gives the machine the normal CPU priority. Until then, its setup takes little from other measurements.
func (m *Machine) Foreground(context.Context) error {
	if unifiedCgroups() {
		return writeControl(m.group.cpu, "cpu.weight", "100")
	}
	return (&Limit{m.group.cpu}).Remove() // a group of v1 would also limit real-time threads
}

// memoryUsage returns the bytes in use, those of them that are cached files, and the number of major page faults.
func (g *machineGroup) memoryUsage() (used, cached, faults int64, err error) {
	current, currentErr := os.ReadFile(filepath.Join(g.memory, byVersion("memory.usage_in_bytes", "memory.current")))
	stat, statErr := os.ReadFile(filepath.Join(g.memory, "memory.stat"))
	_, err = fmt.Sscan(string(current), &used)
	counter := func(name string) (n int64) {
		_, rest, _ := strings.Cut(string(stat), "\n"+name+" ")
		_, scanErr := fmt.Sscan(rest, &n)
		err = errors.Join(err, scanErr)
		return n
	}
	cached, faults = counter("active_file")+counter("inactive_file"), counter("pgmajfault")
	return used, cached, faults, errors.Join(err, currentErr, statErr)
}

// ExhaustMemory runs a process for d that takes all of the machine's memory except spare bytes for cached files. Reads
// from the disk are limited to 125 MB/s from then on, as on a small cloud volume. It returns the number of major page
// faults, and an error if the cache did not shrink that far or if the OOM killer ended the process.
func (m *Machine) ExhaustMemory(ctx context.Context, d time.Duration, spare int64) (faults int64, err error) {
	const step = 1 << 20
	used, _, before, err := m.group.memoryUsage()
	if err != nil {
		return 0, err
	}
	limit := used + spare + 64*step
	_ = writeControl(m.group.memory, byVersion("memory.swappiness", "memory.swap.max"), "0") // missing without swap
	if err := errors.Join(m.limitReads(125e6), (&Limit{m.group.memory}).SetMemory(limit)); err != nil {
		return 0, err
	}
	running, cancel := context.WithTimeout(ctx, d)
	hog := m.command(running, "choom", "-n", "1000", "tail") // tail keeps an unfinished line in memory
	defer func() {
		cancel()
		_ = hog.Wait() // it was killed
	}()
	input, err := hog.StdinPipe()
	if err := errors.Join(err, hog.Start()); err != nil {
		return 0, err
	}
	reached, chunk := false, make([]byte, step)
	for running.Err() == nil {
		used, cached, total, err := m.group.memoryUsage()
		if err != nil {
			return 0, err
		}
		faults = total - before
		size := step
		if limit-used+cached <= spare {
			reached, size = true, 1 // a byte shows that the process still runs
			wait.Sleep(running, pollInterval)
		}
		if _, err := input.Write(chunk[:size]); err != nil && running.Err() == nil {
			return 0, fmt.Errorf("the memory pressure on %s ended early: %w", m.Name, err)
		}
	}
	if !reached {
		return 0, fmt.Errorf("could not exhaust the memory of %s within %s", m.Name, d)
	}
	return faults, ctx.Err()
}

func (m *Machine) limitReads(bytesPerSecond int) error {
	var stat unix.Stat_t
	if err := unix.Stat(m.Path("/var/lib"), &stat); err != nil {
		return err
	}
	return writeControl(m.group.io, byVersion("blkio.throttle.read_bps_device", "io.max"),
		fmt.Sprintf("%d:%d %s%d", unix.Major(stat.Dev), unix.Minor(stat.Dev), byVersion("", "rbps="), bytesPerSecond))
}
