//go:build integration

package fencing

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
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
	harness.Long(t)
	t.Parallel()
	for _, fence := range []string{"required", "off"} {
		t.Run("network_fence "+fence, func(t *testing.T) {
			t.Parallel()
			o := netFenceOptions(fence)
			o.HAProxy = true
			o.Mode = cluster.Asynchronous // only the lease deadline keeps the old primary from acknowledging writes
			o.TTL = 8 * time.Second       // each failover waits for it
			s := harness.New(t, o)
			s.Step("agent and both fencer processes are killed", func(s *harness.Scenario) {
				checkNetFence(s, fence, func(old *cluster.Member) { s.Must(old.Kill9(s.Ctx, cluster.Agent|cluster.Fencers)) },
					func(*cluster.Member) {},
					func(old *cluster.Member) { s.Must(old.Start()) })
			})
			s.Step("the node is frozen and PostgreSQL resumes before its fencer", func(s *harness.Scenario) {
				checkNetFence(s, fence, func(old *cluster.Member) { s.Must(old.Freeze(s.Ctx, cluster.Node)) },
					func(old *cluster.Member) { s.Must(old.ThawOnly(s.Ctx, cluster.Server)) },
					func(old *cluster.Member) { s.Must(old.Thaw(s.Ctx)) })
			})
		})
	}
}

// checkNetFence injects a fault into the primary and waits for a new primary. It then calls wake, gives the old server
// time to acknowledge writes, and undoes the fault.
func checkNetFence(s *harness.Scenario, fence string, begin, wake, end func(*cluster.Member)) {
	s.Helper()
	w := s.NewWriter(cluster.WriterOptions{})
	witness := s.NewWitness()
	old := s.WaitStable()
	server := old.PostmasterPID()
	fault := cluster.Mono()
	begin(old)
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.WaitWritesOn(w, successor)
	wake(old)
	woken := cluster.Mono()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the old primary to have had time to acknowledge writes",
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
	s.Outage(w, fault)
	s.WaitStable()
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
		s.Errorf("UNSAFE: the old primary acknowledged %d writes after the new primary's first: %s", late, sessions)
	}
	s.Logf("client: %s; witness: %s", clients, sessions)
	if lost, err := s.Verify(s.Ctx, successor, w.Ledger); err != nil ||
		len(s.ExcludeTail(w.Ledger.Acks(), lost, fault)) > 0 {
		s.Errorf("UNSAFE: rows are missing: %v, %v", lost, err)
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
	s := harness.New(t, o)
	for _, m := range s.Members {
		for kind, want := range map[cluster.Kind]bool{
			cluster.Agent: false, cluster.Postmaster: false, cluster.Backend: false, cluster.Fencers: true,
		} {
			s.CheckNetAdmin(m, kind, want)
		}
	}
	s.Step("the fencer is replaced", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Must(old.Kill9(s.Ctx, cluster.Fencers))
		waitNetFenceUp(s, old)
	})
}

// TestNetFence_SurvivesRepeatedKills checks that the agent, which has dropped its capabilities, leaves the replacement
// of a fencer to the backup fencer, even to one that started after the agent connected.
func TestNetFence_SurvivesRepeatedKills(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	m := s.WaitStable()
	waitNetFenceUp(s, m)
	for _, kind := range slices.Repeat([]cluster.Kind{cluster.BackupFencer, cluster.Fencer, cluster.Fencer}, 2) {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a ready backup fencer", func(context.Context) (bool, string) {
			found, err := m.Processes(cluster.BackupFencer)
			if len(found) != 1 || found[0].PPID != m.FencerPID() {
				return false, fmt.Sprint(found, err)
			}
			log, err := os.ReadFile(filepath.Join(m.StateDir(), "fencer.log"))
			ready := fmt.Sprintf(`backup fencer is ready {"fencer_pid": %d,`, found[0].PID)
			return strings.Contains(string(log), ready), fmt.Sprint(found, err)
		}))
		s.Must(m.Kill9(s.Ctx, kind))
		waitNetFenceUp(s, m)
	}
}

func waitNetFenceUp(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the current fencer to maintain the network fence",
		func(ctx context.Context) (bool, string) {
			resp, err := m.HTTP(ctx, "GET", "/pgha/status", nil)
			current := fmt.Sprintf(`"fencer":{"connected":true,"pid":%d,`, m.FencerPID())
			return err == nil && strings.Contains(resp.Body, current) &&
				strings.Contains(resp.Body, `"network_fence":"up"`), fmt.Sprint(resp, err)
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

// TestNetFence_RequiredForLeadership checks that a member that cannot install a required network fence does not become
// the leader, and reports the reason.
func TestNetFence_RequiredForLeadership(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := netFenceOptions("required")
	o.Network = cluster.Loopback
	o.AsPostgres = true
	s := &harness.Scenario{T: t, Cluster: cluster.New(t, o), Ctx: t.Context()}
	s.Must(s.WaitFor(s.Ctx, harness.BootTimeout, "the member to report the missing network fence", func(ctx context.Context) (bool, string) {
		out, err := s.Pghactl("why")
		return err == nil && strings.Contains(strings.Join(strings.Fields(out), " "), "pgha.network_fence: required"),
			fmt.Sprint(out, err)
	}))
	s.Must(s.Holds(s.Ctx, 2*s.Options.LoopWait, "there is no primary", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p == nil, fmt.Sprint(p)
	}))
}
