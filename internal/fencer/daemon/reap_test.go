package daemon

import (
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The backup fencer is started concurrently with a postmaster's exit.
func TestReaper_ReturnsStatusDuringStart(t *testing.T) {
	r := newReaper()
	c, err := r.start("/bin/sh", []string{"sh", "-c", "exit 3"}, &syscall.ProcAttr{})
	must(t, err)
	defer func() { _ = unix.Close(c.pidfd) }()
	r.forking.Lock()
	defer r.forking.Unlock()
	for deadline := time.Now().Add(time.Minute); !exited(c.pidfd, time.Second); {
		if time.Now().After(deadline) {
			t.Fatal("the child did not exit")
		}
	}
	if status := r.exitStatus(c); !status.Known || status.Code != 3 {
		t.Errorf("got %+v, want exit code 3", status)
	}
}
