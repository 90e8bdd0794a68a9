package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// fakeDevice is a pipe that replaces a watchdog device and records the writes.
type fakeDevice struct {
	fencer.Watchdog
	b      *fixture
	mu     sync.Mutex
	output string
	last   time.Duration // time of the last keepalive
}

func newFakeDevice(b *fixture) *fakeDevice {
	b.t.Helper()
	path := filepath.Join(b.root, "watchdog")
	must(b.t, unix.Mkfifo(path, 0o600))
	pipe, err := os.OpenFile(path, os.O_RDWR, 0)
	must(b.t, err)
	d := &fakeDevice{b: b, Watchdog: fencer.Watchdog{
		Device: path, Timeout: time.Second, After: 400 * time.Millisecond,
		Testing: true,
	}}
	done := make(chan struct{})
	go func() {
		defer close(done)
		buf := make([]byte, 64)
		for {
			n, err := pipe.Read(buf)
			if err != nil {
				return
			}
			d.mu.Lock()
			d.output += string(buf[:n])
			if buf[n-1] != 'V' {
				d.last = fencer.Now()
			}
			d.mu.Unlock()
		}
	}()
	b.t.Cleanup(func() { _ = pipe.Close(); <-done })
	return d
}

func (d *fakeDevice) arm(c *fencer.Client, arm uint64, lease time.Duration) (until time.Duration) {
	d.b.t.Helper()
	until = fencer.Now() + lease
	must(d.b.t, c.Arm(d.b.ctx(), fencer.Token{Arm: arm, Until: until, Watchdog: d.Watchdog}))
	return until
}

// expect waits until the data written since the last call contains text, and returns when the machine would have been
// reset.
func (d *fakeDevice) expect(desc, text string) (reset time.Duration) {
	d.b.t.Helper()
	d.b.wait("the device receives "+desc, func() (bool, string) {
		d.mu.Lock()
		defer d.mu.Unlock()
		reset = d.last + d.Timeout
		if output := d.output; strings.Contains(output, text) {
			d.output = ""
			return true, ""
		}
		return false, fmt.Sprintf("%q", d.output)
	})
	return reset
}

func TestWatchdog_ResetsSoonAfterDeadline(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	d := newFakeDevice(b)
	c, _ := b.connect()
	d.arm(c, 1, time.Minute)
	if st := b.state(c); !st.Watchdog {
		t.Fatalf("armed without the device: %q", st.Problems)
	}
	b.startFake(c, 5, true, 1)
	d.expect("a keepalive", "1")
	until := d.arm(c, 2, 3*time.Second)
	reset := d.expect("the magic close after the kill", "V")
	stopped := fencer.Now()
	b.expect(c, fencer.EventDown)
	if reset <= until || reset >= until+d.Timeout {
		t.Errorf("the machine would have been reset %s after the deadline, want more than 0 and less than %s", reset-until,
			d.Timeout)
	}
	if stopped < b.earliest(until) {
		t.Errorf("stopped %s before the deadline", until-stopped)
	}
	if st := b.state(c); st.Watchdog {
		t.Error("the server is down, but the device is reported as held")
	}
}

func TestWatchdog_FollowsToken(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	d := newFakeDevice(b)
	c, st := b.connect()
	d.arm(c, 1, time.Minute)
	b.startFake(c, 1, true, 1)
	d.expect("the timeout", "Ctimeout=1\n1")
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	d.expect("the magic close on pause", "V")
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyKill))
	d.expect("the timeout on resume", "Ctimeout=1\n1")
	must(t, syscall.Kill(st.PID, syscall.SIGKILL))
	c, _ = b.connect()
	d.expect("the timeout from the next fencer", "Ctimeout=1\n1")
	must(t, c.Kill(b.ctx()))
	must(t, c.Disarm(b.ctx(), 1))
	d.expect("the magic close on disarm", "V")
}

func TestWatchdog_ReportsUnusableDevice(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, _ := b.connect()
	for i, test := range []struct{ device, why string }{{b.root + "/none", "no such file"}, {os.DevNull, "not a watchdog"}} {
		must(t, c.Arm(b.ctx(), fencer.Token{
			Arm: uint64(i + 1), Until: fencer.Now() + time.Minute,
			Watchdog: fencer.Watchdog{Device: test.device, Timeout: time.Second},
		}))
		if st := b.state(c); st.Watchdog || !strings.Contains(strings.Join(st.Problems, "\n"), test.why) {
			t.Errorf("%s: held %t, problems %q, want %q", test.device, st.Watchdog, st.Problems, test.why)
		}
	}
}

func TestOpenWatchdog_RefusesFencersOwnMemory(t *testing.T) {
	t.Parallel()
	shared, err := unix.MemfdCreate("shared", unix.MFD_CLOEXEC)
	must(t, err)
	defer func() { _ = unix.Close(shared) }()
	for _, path := range []string{"/proc/self/mem", fmt.Sprint("/proc/self/fd/", shared)} {
		if fd, err := openWatchdog(path); fd != -1 || err == nil || !strings.Contains(err.Error(), "not a watchdog") {
			t.Errorf("%s: got descriptor %d and error %v, want a refusal", path, fd, err)
		}
	}
}
