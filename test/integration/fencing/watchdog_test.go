//go:build integration

package fencing

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestWatchdog_RequiredForLeadership checks that a member without a watchdog device does not become the leader in
// required mode (rows C-125 to C-128). The device is a pipe, as in Patroni's tests. It also checks Patroni's heartbeat
// log lines (row H-008).
func TestWatchdog_RequiredForLeadership(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir, err := os.MkdirTemp("", "pgha-watchdog-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	device := func(member string) *os.File {
		t.Helper()
		path := filepath.Join(dir, member)
		if err := syscall.Mkfifo(path, 0o666); err != nil {
			t.Fatal(err)
		}
		pipe, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = pipe.Close() })
		if err := os.Chmod(path, 0o666); err != nil {
			t.Fatal(err)
		}
		return pipe
	}
	device("a")
	// b must be the only candidate. An asynchronous failover waits for the lease.
	o := cluster.Options{Names: []string{"a", "b"}, Mode: cluster.Asynchronous, TTL: 5 * time.Second}
	o.Config = func(name string, config map[string]any) {
		config["watchdog"] = map[string]any{"mode": "required", "driver": "testing", "device": filepath.Join(dir, name)}
		cluster.Section(config, "pgha")["heartbeat_log"] = true
	}
	s := harness.New(t, o)
	primary := s.WaitStable()
	if primary.Name != "a" {
		t.Fatalf("%s is the leader without a watchdog device", primary.Name)
	}
	b := s.Others(primary)[0]
	heartbeat := func(m *cluster.Member, want string) {
		t.Helper()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to log: "+want,
			func(context.Context) (bool, string) { return m.Logged(want), "" }))
	}
	heartbeat(primary, "no action. I am (a), the leader with the lock")
	heartbeat(b, "no action. I am (b), a secondary, and following a leader (a)")
	s.KillAllButEtcd(primary)
	s.WaitProblem(b, "watchdog.mode: required")
	if code := b.Code(s.Ctx, "/primary"); code == 200 {
		t.Fatal("b is the leader without a watchdog device")
	}
	pipe := device("b")
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "b to become the leader", func(ctx context.Context) (bool, string) {
		return b.Code(ctx, "/primary") == 200, ""
	}))
	output := make([]byte, 64)
	n, err := pipe.Read(output)
	if err != nil || !strings.HasPrefix(string(output[:n]), "Ctimeout=2\n1") {
		t.Errorf("b is the leader, but its watchdog device received %q, %v", output[:n], err)
	}
	heartbeat(b, "promoted self to leader by acquiring session lock")
	heartbeat(b, "no action. I am (b), the leader with the lock")
}
