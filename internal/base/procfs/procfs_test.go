package procfs

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestProcess_FromStartToExit(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	pid := cmd.Process.Pid
	await := func(options int) {
		if err := unix.Waitid(unix.P_PID, pid, new(unix.Siginfo), options|unix.WNOWAIT, nil); err != nil {
			t.Fatal(err)
		}
	}

	_ = cmd.Process.Signal(unix.SIGSTOP)
	await(unix.WSTOPPED)
	s, err := StatusOf(pid)
	if err != nil || !s.Alive() || s.Name != "sleep" || s.Parent != os.Getpid() || s.UID != os.Getuid() {
		t.Errorf("status of a stopped child: %+v, %v", s, err)
	}
	if got := ScheduleOf(pid); got.State != 'T' {
		t.Errorf("schedule of a stopped child: %+v", got)
	}
	if got := CommandLine(pid); got != "sleep\x001000" {
		t.Errorf("command line: %q", got)
	}
	if all, err := PIDs(); !slices.Contains(all, pid) || !slices.Contains(Children(os.Getpid()), pid) {
		t.Errorf("process %d is not listed: %v", pid, err)
	}

	_ = cmd.Process.Kill()
	await(unix.WEXITED)
	if s, err := StatusOf(pid); err != nil || s.Alive() || ScheduleOf(pid).State != 0 {
		t.Errorf("status of a zombie: %+v, %v", s, err)
	}

	_ = cmd.Wait()
	if s, err := StatusOf(pid); !errors.Is(err, fs.ErrNotExist) || s.Alive() {
		t.Errorf("status after the exit: %+v, %v", s, err)
	}
}
