//go:build integration

package integration

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// netFenceOptions returns the options for a cluster with the given network_fence mode.
func netFenceOptions(fence string) cluster.Options {
	return cluster.Options{
		Network: cluster.Namespaces,
		Config:  func(_ string, config map[string]any) { cluster.Section(config, "pgha")["network_fence"] = fence },
	}
}

// TestNetFence_BlocksWithoutFencerProcess kills the primary's agent and both fencer processes without restarting them.
// It also freezes the node and resumes PostgreSQL before its fencer. With the network fence off, the same faults must
// cause split brain.
func TestNetFence_BlocksWithoutFencerProcess(t *testing.T) {
	t.Parallel()
	for _, fence := range []string{"required", "off"} {
		t.Run("network_fence "+fence, func(t *testing.T) {
			t.Parallel()
			o := netFenceOptions(fence)
			o.HAProxy = true
			o.Mode = cluster.Asynchronous // only the lease deadline keeps the old primary from acknowledging writes
			o.TTL = 8 * time.Second       // each failover waits for it
			s := newScenario(t, o)
			s.step("agent and both fencer processes are killed", func(s *scenario) {
				s.checkNetFence(fence, func(old *cluster.Member) { s.must(old.Kill9(s.ctx, cluster.Agent|cluster.Fencers)) },
					func(*cluster.Member) {},
					func(old *cluster.Member) { s.must(old.Start()) })
			})
			s.step("the node is frozen and PostgreSQL resumes before its fencer", func(s *scenario) {
				s.checkNetFence(fence, func(old *cluster.Member) { s.must(old.Freeze(s.ctx, cluster.Node)) },
					func(old *cluster.Member) { s.must(old.ThawOnly(s.ctx, cluster.Server)) },
					func(old *cluster.Member) { s.must(old.Thaw(s.ctx)) })
			})
		})
	}
}

// checkNetFence injects a fault into the primary and waits for a new primary. It then calls wake, gives the old server
// time to acknowledge writes, and undoes the fault.
func (s *scenario) checkNetFence(fence string, begin, wake, end func(*cluster.Member)) {
	s.Helper()
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	old := s.waitStable()
	server := old.PostmasterPID()
	fault := cluster.Mono()
	begin(old)
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.waitWritesOn(w, successor)
	wake(old)
	woken := cluster.Mono()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the old primary to have had time to acknowledge writes",
		func(context.Context) (bool, string) {
			late := lateAcks(witness.Ledger, old, successor)
			return cluster.Mono()-woken > time.Second && (late > 0 || fence != "off"),
				fmt.Sprint(late, " late acknowledgements")
		}))
	if pid := old.PostmasterPID(); pid != server {
		s.Fatalf("inconclusive: the old primary is no longer running (postmaster PID is %d, was %d)", pid, server)
	}
	late := lateAcks(witness.Ledger, old, successor)
	end(old)
	s.outage(w, fault)
	s.waitStable()
	clients, sessions := w.Stop(), witness.Stop()
	if fence == "off" {
		// This is the control case: it proves that the test can detect split brain.
		if late == 0 || len(sessions.Overlaps) == 0 {
			s.Errorf("inconclusive: no split brain was detected with the network fence off: %s", sessions)
		}
		s.Logf("network fence off: the old primary acknowledged %d writes after the new primary's first; %s", late,
			sessions)
		return
	}
	if late = lateAcks(witness.Ledger, old, successor); late > 0 || len(sessions.Overlaps)+len(clients.Overlaps) > 0 {
		s.Errorf("the old primary acknowledged %d writes after the new primary's first: %s", late, sessions)
	}
	s.Logf("client: %s; witness: %s", clients, sessions)
	if lost, err := s.Verify(s.ctx, successor, w.Ledger); err != nil ||
		len(s.excludeTail(w.Ledger.Acks(), lost, fault)) > 0 {
		s.Errorf("rows are missing: %v, %v", lost, err)
	}
}

// lateAcks counts the writes that the old primary acknowledged after the new primary's first acknowledgement.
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

// TestNetFence_WithoutRoot gives the fencer CAP_NET_ADMIN as a file capability, as in the container image, and checks
// that no other process has it.
func TestNetFence_WithoutRoot(t *testing.T) {
	t.Parallel()
	o := netFenceOptions("required")
	o.AsPostgres = true
	o.Agent = agentWithNetAdmin(t)
	s := newScenario(t, o)
	for _, m := range s.Members {
		for kind, want := range map[cluster.Kind]bool{
			cluster.Agent: false, cluster.Postmaster: false, cluster.Backend: false, cluster.Fencers: true,
		} {
			s.checkNetAdmin(m, kind, want)
		}
	}
	s.step("the fencer is replaced", func(s *scenario) {
		old := s.waitStable()
		s.must(old.Kill9(s.ctx, cluster.Fencers))
		s.waitNetFenceUp(old)
	})
}

// TestNetFence_SurvivesRepeatedKills checks that the agent, which has dropped its capabilities, leaves the replacement
// of a fencer to the backup fencer, even to one that started after the agent connected.
func TestNetFence_SurvivesRepeatedKills(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	m := s.waitStable()
	s.waitNetFenceUp(m)
	for _, kind := range slices.Repeat([]cluster.Kind{cluster.BackupFencer, cluster.Fencer, cluster.Fencer}, 2) {
		s.must(s.WaitFor(s.ctx, shortTimeout, "a ready backup fencer", func(context.Context) (bool, string) {
			found, err := m.Processes(cluster.BackupFencer)
			if len(found) != 1 || found[0].PPID != m.FencerPID() {
				return false, fmt.Sprint(found, err)
			}
			log, err := os.ReadFile(filepath.Join(m.StateDir(), "fencer.log"))
			ready := fmt.Sprintf(`backup fencer is ready {"fencer_pid": %d,`, found[0].PID)
			return strings.Contains(string(log), ready), fmt.Sprint(found, err)
		}))
		s.must(m.Kill9(s.ctx, kind))
		s.waitNetFenceUp(m)
	}
}

func (s *scenario) waitNetFenceUp(m *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the current fencer to maintain the network fence",
		func(ctx context.Context) (bool, string) {
			resp, err := m.HTTP(ctx, "GET", "/pgha/status", nil)
			current := fmt.Sprintf(`"fencer":{"connected":true,"pid":%d,`, m.FencerPID())
			return err == nil && strings.Contains(resp.Body, current) &&
				strings.Contains(resp.Body, `"network_fence":"up"`), fmt.Sprint(resp, err)
		}))
}

// checkNetAdmin checks whether the member's processes of the given kind have CAP_NET_ADMIN. It inspects at least one
// process.
func (s *scenario) checkNetAdmin(m *cluster.Member, kind cluster.Kind, want bool) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprintf("a running %s process on %s", kind, m.Name),
		func(context.Context) (bool, string) {
			found, err := m.Processes(kind)
			inspected := 0
			for _, p := range found {
				got, err := hasNetAdmin(p)
				if !p.Alive() {
					continue // a short-lived backend may have exited, taking its /proc files with it
				}
				inspected++
				if err != nil || got != want {
					s.Errorf("%s of %s: has CAP_NET_ADMIN: %v, %v", kind, m.Name, got, err)
				}
			}
			return inspected > 0, fmt.Sprint(found, err)
		}))
}

// agentWithNetAdmin returns the path of a copy of the agent whose fencer has the file capability CAP_NET_ADMIN, as in the
// image.
func agentWithNetAdmin(t *testing.T) string {
	t.Helper()
	bin, err := cluster.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "pgha-netadmin-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := errors.Join(os.Chmod(dir, 0o755), cluster.InstallPrograms(filepath.Join(bin, "pgha-agent"), dir, nil)); err != nil {
		t.Fatal(err)
	}
	// Revision 2, permitted set only. With the effective bit set, the binary could not be executed in a container that
	// lacks the capability.
	capability := binary.LittleEndian.AppendUint32(nil, 0x02000000)
	for _, word := range []uint32{1 << unix.CAP_NET_ADMIN, 0, 0, 0} {
		capability = binary.LittleEndian.AppendUint32(capability, word)
	}
	if err := unix.Setxattr(filepath.Join(dir, "pgha-fencer"), "security.capability", capability, 0); err != nil {
		t.Fatalf("could not set CAP_NET_ADMIN on the binary: %v", err)
	}
	return filepath.Join(dir, "pgha-agent")
}

// hasNetAdmin reports whether any thread of the process has CAP_NET_ADMIN or can acquire it.
func hasNetAdmin(p cluster.Process) (bool, error) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", p.PID))
	var all uint64
	read := 0
	for _, status := range threads {
		content, _ := os.ReadFile(status) // the thread may have exited
		for line := range strings.Lines(string(content)) {
			name, value, _ := strings.Cut(line, ":")
			if name == "CapPrm" || name == "CapInh" || name == "CapAmb" {
				bits, parseErr := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
				err = errors.Join(err, parseErr)
				all |= bits
				read++
			}
		}
	}
	if read == 0 {
		err = errors.Join(err, fmt.Errorf("no capability sets found for process %d", p.PID))
	}
	return all&(1<<unix.CAP_NET_ADMIN) != 0, err
}

// TestNetFence_RequiredForLeadership checks that a member that cannot install a required network fence does not become
// the leader, and reports the reason.
func TestNetFence_RequiredForLeadership(t *testing.T) {
	t.Parallel()
	o := netFenceOptions("required")
	o.Network = cluster.Loopback
	o.AsPostgres = true
	s := &scenario{T: t, Cluster: cluster.New(t, o), ctx: t.Context()}
	s.must(s.WaitFor(s.ctx, bootTimeout, "the member to report the missing network fence", func(ctx context.Context) (bool, string) {
		out, err := s.Pghactl("why")
		return err == nil && strings.Contains(strings.Join(strings.Fields(out), " "), "pgha.network_fence: required"),
			fmt.Sprint(out, err)
	}))
	s.must(s.Holds(s.ctx, 2*s.Options.LoopWait, "there is no primary", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p == nil, fmt.Sprint(p)
	}))
}
