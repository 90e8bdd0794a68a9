package cluster

import (
	"bytes"
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"
)

// A node's wall clock is shifted by patching its processes. Programs read the time through functions that the kernel
// maps into each process (the vDSO). These are replaced by code that makes the system call and adds an offset. This
// also works for running static programs and their forks. As with a real change of the time, monotonic clocks are not
// affected.

// SetClock shifts the wall clock of the member's running processes by offset. Programs started later are not affected.
func (m *Member) SetClock(ctx context.Context, offset time.Duration) error {
	seconds := int64(offset / time.Second)
	if runtime.GOARCH != "amd64" || seconds > math.MaxInt32 || seconds < math.MinInt32 {
		return fmt.Errorf("set the clock of %s by %s: not possible on %s", m.Name, offset, runtime.GOARCH)
	}
	patches, err := clockPatches(int32(seconds))
	if err != nil {
		return fmt.Errorf("set the clock of %s: %w", m.Name, err)
	}
	state, ok := poll(ctx, verifyTimeout, func(ctx context.Context) (bool, string) {
		if err := m.Freeze(ctx, Node); err != nil {
			return false, err.Error()
		}
		err := patchAll(m.frozen, patches)
		if err := errors.Join(err, m.Thaw(ctx)); err != nil {
			return false, err.Error()
		}
		return true, ""
	})
	if !ok {
		return fmt.Errorf("set the clock of %s: %s", m.Name, state)
	}
	return nil
}

// clockPatches returns the replacement functions by their offset in the vDSO.
func clockPatches(seconds int32) (map[uint64][]byte, error) {
	add := binary.LittleEndian.AppendUint32(nil, uint32(seconds))
	code := map[string][]byte{
		// clock_gettime(clock, *timespec): the offset is for clock 0, CLOCK_REALTIME.
		"__vdso_clock_gettime": bytes.Join(
			[][]byte{{0xb8, 228, 0, 0, 0, 0x0f, 0x05, 0x85, 0xff, 0x75, 7, 0x48, 0x81, 0x06}, add, {0xc3}},
			nil,
		),
		// gettimeofday(*timeval, *zone)
		"__vdso_gettimeofday": bytes.Join(
			[][]byte{{0xb8, 96, 0, 0, 0, 0x0f, 0x05, 0x48, 0x85, 0xff, 0x74, 7, 0x48, 0x81, 0x07}, add, {0xc3}},
			nil,
		),
		// time(*seconds)
		"__vdso_time": bytes.Join(
			[][]byte{{0xb8, 201, 0, 0, 0, 0x0f, 0x05, 0x48, 0x05}, add, {0x48, 0x85, 0xff, 0x74, 3, 0x48, 0x89, 0x07, 0xc3}},
			nil,
		),
	}
	start, end, err := findVDSO(os.Getpid())
	if err != nil {
		return nil, err
	}
	image := make([]byte, end-start)
	if err := withMemory(os.Getpid(), os.O_RDONLY, func(f *os.File) error {
		_, err := f.ReadAt(image, int64(start))
		return err
	}); err != nil {
		return nil, err
	}
	file, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		return nil, fmt.Errorf("vDSO: %w", err)
	}
	symbols, err := file.DynamicSymbols()
	if err != nil {
		return nil, fmt.Errorf("vDSO: %w", err)
	}
	patches := map[uint64][]byte{}
	for _, s := range symbols {
		if c, ok := code[s.Name]; ok && s.Size >= uint64(len(c)) {
			patches[s.Value] = c
		}
	}
	if len(patches) != len(code) {
		return nil, fmt.Errorf("vDSO: %d of %d functions found", len(patches), len(code))
	}
	return patches, nil
}

// patchAll patches stopped processes. It fails if a thread is stopped inside the vDSO.
func patchAll(stopped []Process, patches map[uint64][]byte) error {
	for _, p := range stopped {
		start, end, err := findVDSO(p.PID)
		if err != nil {
			if !p.Alive() {
				continue
			}
			return err
		}
		if err := outside(p.PID, start, end); err != nil {
			return err
		}
		if err := withMemory(p.PID, os.O_WRONLY, func(f *os.File) error {
			for at, code := range patches {
				if _, err := f.WriteAt(code, int64(start+at)); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

func withMemory(pid, flag int, f func(*os.File) error) error {
	file, err := os.OpenFile(filepath.Join("/proc", strconv.Itoa(pid), "mem"), flag, 0)
	if err != nil {
		return err
	}
	return errors.Join(f(file), file.Close())
}

// findVDSO returns the address range of a process's vDSO.
func findVDSO(pid int) (start, end uint64, err error) {
	maps, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "maps"))
	if err != nil {
		return 0, 0, err
	}
	for line := range strings.SplitSeq(string(maps), "\n") {
		if strings.HasSuffix(line, "[vdso]") {
			_, err := fmt.Sscanf(line, "%x-%x ", &start, &end)
			return start, end, err
		}
	}
	return 0, 0, fmt.Errorf("process %d has no vDSO", pid)
}

// outside checks that no thread of a stopped process would resume between start and end.
func outside(pid int, start, end uint64) error {
	tasks, err := filepath.Glob(filepath.Join("/proc", strconv.Itoa(pid), "task", "*", "syscall"))
	if err != nil {
		return err
	}
	for _, task := range tasks {
		text, err := os.ReadFile(task)
		if err != nil {
			return err
		}
		fields := strings.Fields(string(text))
		at, err := strconv.ParseUint(fields[len(fields)-1], 0, 64)
		if err != nil || at >= start && at < end {
			return fmt.Errorf("%s: a thread is reading the clock: %s", task, text)
		}
	}
	return nil
}
