package sys

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOpen_RefusesKernelFiles(t *testing.T) {
	disguised := filepath.Join(t.TempDir(), "log")
	if err := os.Symlink("/proc/self", disguised); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"/proc/self/mem", "/proc/thread-self/mem", disguised + "/mem", disguised + "/comm"} {
		if _, err := OpenLog(path); !errors.Is(err, ErrKernelFile) {
			t.Errorf("OpenLog(%s): got %v, want %v", path, err, ErrKernelFile)
		}
	}
	for _, path := range []string{disguised + "/environ", "/sys/devices/system/cpu/online"} {
		if _, err := ReadSmallFile(path); !errors.Is(err, ErrKernelFile) {
			t.Errorf("ReadSmallFile(%s): got %v, want %v", path, err, ErrKernelFile)
		}
	}
}

func TestCheckOrdinary_AcceptsLogDestinations(t *testing.T) {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	sockets, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	terminal, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, fd := range []int{pipe[0], pipe[1], sockets[0], sockets[1], terminal} {
		if err := errors.Join(checkOrdinary(fd), unix.Close(fd)); err != nil {
			t.Errorf("descriptor %d: %v", fd, err)
		}
	}
	for _, path := range []string{os.DevNull, filepath.Join(t.TempDir(), "log")} {
		f, err := OpenLog(path)
		if err != nil {
			t.Fatal(err)
		}
		_ = f.Close()
	}
}
