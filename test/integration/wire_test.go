//go:build integration

package integration

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// wired are options for an asynchronous cluster, in which nothing but time keeps a second server from
// acknowledging, with or without the fence on the wire.
func wired(fence string) cluster.Options {
	return cluster.Options{
		Network: cluster.Namespaces, HAProxy: true, TTL: 8 * time.Second,
		Config: func(_ string, config map[string]any) { config["pgha"] = map[string]any{"network_fence": fence} },
	}
}

// TestTheWireIsClosedWhenNoProcessIsLeftToFence kills agent and both fencer processes of the primary
// together, and starts none of them again; and it freezes the node and lets the server run on before
// its fencer. Without the fence on the wire the same faults show two servers that acknowledge.
func TestTheWireIsClosedWhenNoProcessIsLeftToFence(t *testing.T) {
	t.Parallel()
	for _, fence := range []string{"required", "off"} {
		t.Run("network_fence "+fence, func(t *testing.T) {
			t.Parallel()
			s := begin(t, wired(fence))
			s.chapter("agent and both fencer processes are killed", func(s *story) {
				s.wireStory(fence, func(old *cluster.Member) { s.ok(old.Kill9(s.ctx, cluster.Agent|cluster.Fencers)) },
					func(*cluster.Member) {},
					func(old *cluster.Member) { s.ok(old.Start()) })
			})
			s.chapter("the node stands still, and the server goes on before its fencer", func(s *story) {
				s.wireStory(fence, func(old *cluster.Member) { s.ok(old.Freeze(s.ctx, cluster.Node)) },
					func(old *cluster.Member) { s.ok(old.ThawOnly(s.ctx, cluster.Server)) },
					func(old *cluster.Member) { s.ok(old.Thaw(s.ctx)) })
			})
		})
	}
}

// wireStory tells one fault of the primary: it begins, another member leads, the old server is given
// the time to acknowledge beside it, and the fault ends.
func (s *story) wireStory(fence string, begin, wake, end func(*cluster.Member)) {
	s.Helper()
	w := s.load(cluster.WriterOptions{})
	witness := s.witness()
	old := s.settle()
	server := old.PostmasterPID()
	fault := cluster.Mono()
	begin(old)
	successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
	s.ok(err)
	s.resumed(w, successor)
	wake(old)
	woken := cluster.Mono()
	s.ok(s.WaitFor(s.ctx, noticeTime, "the old server to have had its chance", func(context.Context) (bool, string) {
		late := lateAcks(witness.Ledger, old, successor)
		return cluster.Mono()-woken > time.Second && (late > 0 || fence != "off"), fmt.Sprint(late, " late acknowledgements")
	}))
	if pid := old.PostmasterPID(); pid != server {
		s.Fatalf("the old server is not there any more (process %d, it was %d): nothing is shown", pid, server)
	}
	late := lateAcks(witness.Ledger, old, successor)
	end(old)
	s.outage(w, fault)
	s.settle()
	clients, sessions := w.Stop(), witness.Stop()
	if fence == "off" {
		// The deliberate gap: a test that finds nothing here would find nothing above.
		if late == 0 || len(sessions.Overlaps) == 0 {
			s.Errorf("without the fence no second writer was seen, so this test shows nothing: %s", sessions)
		}
		s.Logf("without the fence: %d acknowledgements of the old server after the new one's first; %s", late, sessions)
		return
	}
	if late = lateAcks(witness.Ledger, old, successor); late > 0 || len(sessions.Overlaps)+len(clients.Overlaps) > 0 {
		s.Errorf("%d acknowledgements of the old server after the new one's first: %s", late, sessions)
	}
	s.Logf("client: %s; witness: %s", clients, sessions)
	if lost, err := s.Verify(s.ctx, successor, w.Ledger); err != nil || len(s.beforeTail(w.Ledger.Acks(), lost, fault)) > 0 {
		s.Errorf("rows are missing: %v, %v", lost, err)
	}
}

// lateAcks counts what the old server acknowledged after the new one's first acknowledgement.
func lateAcks(l *cluster.Ledger, old, successor *cluster.Member) int {
	late, led := 0, false
	for _, a := range l.Acks() {
		switch a.Server {
		case successor.PG():
			led = true
		case old.PG():
			if led {
				late++
			}
		}
	}
	return late
}

// TestTheWireIsClosedWithoutRoot: in a container the program file bears the right, and only the fencer
// may keep it.
func TestTheWireIsClosedWithoutRoot(t *testing.T) {
	t.Parallel()
	o := wired("required")
	o.AsPostgres, o.Names, o.Agent = true, []string{"a", "b"}, withRight(t)
	s := begin(t, o)
	for _, m := range s.Members {
		for kind, want := range map[cluster.Kind]bool{
			cluster.Agent: false, cluster.Postmaster: false, cluster.Backend: false, cluster.Fencers: true,
		} {
			s.mayClose(m, kind, want)
		}
	}
	s.chapter("the fencer is replaced", func(s *story) {
		old := s.settle()
		s.ok(old.Kill9(s.ctx, cluster.Fencers))
		s.ok(s.WaitFor(s.ctx, noticeTime, "the next fencer to keep the wire", func(ctx context.Context) (bool, string) {
			answer, err := old.HTTP(ctx, "GET", "/pgha/status", nil)
			next := fmt.Sprintf(`"fencer":{"connected":true,"pid":%d,`, old.FencerPID())
			return err == nil && strings.Contains(answer.Body, next) && strings.Contains(answer.Body, `"network_fence":"up"`), fmt.Sprint(answer, err)
		}))
	})
}

// mayClose checks who may close the wire among the member's processes of a kind. It looks at one of them at least.
func (s *story) mayClose(m *cluster.Member, kind cluster.Kind, want bool) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, noticeTime, fmt.Sprintf("a look at the %s of %s", kind, m.Name), func(context.Context) (bool, string) {
		found, err := m.Processes(kind)
		looked := 0
		for _, p := range found {
			got, err := mayCloseWires(p)
			if !p.Alive() {
				continue // a backend may have lived for milliseconds, and its files are gone
			}
			looked++
			if err != nil || got != want {
				s.Errorf("%s of %s: has CAP_NET_ADMIN: %v, %v", kind, m.Name, got, err)
			}
		}
		return looked > 0, fmt.Sprint(found, err)
	}))
}

// withRight is a copy of the agent's program that bears CAP_NET_ADMIN, as in the image.
func withRight(t *testing.T) string {
	t.Helper()
	dir, err := cluster.BinDir()
	if err == nil {
		var content []byte
		if content, err = os.ReadFile(filepath.Join(dir, "pgha-agent")); err == nil {
			dir, err = os.MkdirTemp("", "pgha-right-")
		}
		if err == nil {
			t.Cleanup(func() { _ = os.RemoveAll(dir) })
			err = errors.Join(os.Chmod(dir, 0o755), pgtest.WriteProgram(filepath.Join(dir, "pgha-agent"), content))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "pgha-agent")
	// Version 2, permitted only: a file that also made it effective could not be started where the
	// container has not been given the right.
	right := binary.LittleEndian.AppendUint32(nil, 0x02000000)
	for _, word := range []uint32{1 << unix.CAP_NET_ADMIN, 0, 0, 0} {
		right = binary.LittleEndian.AppendUint32(right, word)
	}
	if err := unix.Setxattr(path, "security.capability", right, 0); err != nil {
		t.Fatalf("give the program CAP_NET_ADMIN: %v", err)
	}
	return path
}

// mayCloseWires reads from the kernel whether any thread of a process has the right or may take it.
func mayCloseWires(p cluster.Process) (bool, error) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", p.PID))
	var all uint64
	read := 0
	for _, status := range threads {
		content, _ := os.ReadFile(status) // a thread may have ended
		for line := range strings.Lines(string(content)) {
			name, value, _ := strings.Cut(line, ":")
			if name == "CapPrm" || name == "CapInh" || name == "CapAmb" {
				bits, wrong := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
				err = errors.Join(err, wrong)
				all |= bits
				read++
			}
		}
	}
	if read == 0 {
		err = errors.Join(err, fmt.Errorf("process %d shows no rights", p.PID))
	}
	return all&(1<<unix.CAP_NET_ADMIN) != 0, err
}

// TestNoLeaderWithoutARequiredFence: a member that may not close the wire stands back, and says why.
func TestNoLeaderWithoutARequiredFence(t *testing.T) {
	t.Parallel()
	o := wired("required")
	o.Network, o.AsPostgres, o.Names = cluster.Loopback, true, []string{"a"}
	s := &story{T: t, Cluster: cluster.New(t, o), ctx: t.Context()}
	s.ok(s.WaitFor(s.ctx, bootTime, "the member to say what it lacks", func(ctx context.Context) (bool, string) {
		out, err := s.Pghactl("why")
		return err == nil && strings.Contains(strings.Join(strings.Fields(out), " "), "pgha.network_fence: required"), fmt.Sprint(out, err)
	}))
	s.ok(s.Holds(s.ctx, s.Options.TTL, "nobody leads", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p == nil, fmt.Sprint(p)
	}))
}
