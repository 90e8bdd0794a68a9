//go:build integration

package fencing

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestDuplicateName_ClonedMachine starts a copy of a running machine, including its data directory, state directory and
// configuration file, with new addresses but the same member name.
func TestDuplicateName_ClonedMachine(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	// Two hosts are down at a time, and an agent may watch its namesake for a TTL before it exits.
	s := harness.New(t, cluster.Options{Etcd: cluster.EtcdExternal, TTL: 8 * time.Second})
	spare := s.Standby()
	s.Step("a copy of the running leader is rejected", func(s *harness.Scenario) {
		leader := s.WaitStable()
		// before the writer starts: the copy freezes the leader, which a client could notice on a busy machine
		cloneMachine(s, spare, leader)
		w := s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.Must(spare.Start())
		waitOneSurvivor(s, leader, spare)
		s.WaitOutput("also uses the member name "+leader.Name, "list")
		s.CheckNoFailedWrites(w)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("the copy joins as a standby under a unique name", func(s *harness.Scenario) {
		spare.Name = "d"
		s.Must(spare.WriteConfig())
		s.Must(spare.Start())
		s.WaitStable()
	})
	s.Step("an agent configured with the leader's data directory waits and reports it", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		leader := s.WaitStable()
		server := leader.PostmasterPID()
		startOnLeaderData := func() {
			s.Must(spare.Stop(s.Ctx))
			s.Must(spare.Reconfigure(func(c map[string]any) {
				pg, _ := c["postgresql"].(map[string]any)
				pg["data_dir"] = leader.DataDir()
				cluster.Section(c, "pgha")["state_dir"] = spare.StateDir() + ".other"
			}))
			s.Must(spare.Start())
		}
		startOnLeaderData()
		s.WaitOutput("data directory is locked by another agent", "list")
		spare.Name = leader.Name // like a container that mounts another container's volume
		startOnLeaderData()
		s.WaitOutput("also uses the member name "+leader.Name, "list")
		s.CheckNoFailedWrites(w)
		if now := leader.PostmasterPID(); now != server {
			s.Errorf("the leader's postmaster PID changed from %d to %d", server, now)
		}
		s.Must(spare.Stop(s.Ctx))
		spare.Name = "d"
		s.Must(spare.WriteConfig())
		s.Must(spare.Start())
		s.WaitStable()
	})
	s.Step("a standby and its copy start simultaneously", func(s *harness.Scenario) {
		b := s.Others(s.WaitStable(), spare)[0]
		cloneMachine(s, spare, b)
		s.Must(b.Stop(s.Ctx))
		s.Must(b.Start())
		s.Must(spare.Start())
		waitOneSurvivor(s, b, spare)
		s.WaitStable()
	})
	s.Step("the leader's machine is suspended, replaced by its copy, and resumed", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		leader := s.WaitStable()
		cloneMachine(s, spare, leader)
		s.WaitStable() // the remaining standby must be the only voter
		fault := cluster.Mono()
		s.Must(leader.Freeze(s.Ctx, cluster.Node))
		s.WaitLonePrimary(s.Others(leader, spare)[0])
		s.Must(spare.Start())
		_, err := s.WaitHealthy(s.Ctx, 1, harness.RecoveryTimeout)
		s.Must(err)
		s.Must(leader.Thaw(s.Ctx))
		waitOneSurvivor(s, leader, spare)
		s.WaitStable()
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
}

// cloneMachine turns m into a point-in-time disk copy of a running member. Only the addresses differ.
func cloneMachine(s *harness.Scenario, m, of *cluster.Member) {
	s.Helper()
	s.Wipe(m)
	cp := func(dir string) error {
		if out, err := exec.CommandContext(s.Ctx, "cp", "-a", dir, m.Volume()).CombinedOutput(); err != nil {
			return fmt.Errorf("could not copy %s: %w: %s", dir, err, out)
		}
		return nil
	}
	s.Must(of.Freeze(s.Ctx, cluster.Node))
	// The data can take seconds to copy. Only PostgreSQL stays frozen for that, so that a leader keeps its lease.
	s.Must(errors.Join(
		cp(of.StateDir()), of.ThawOnly(s.Ctx, cluster.Node&^cluster.Server), cp(of.DataDir()), of.Thaw(s.Ctx)))
	m.Name = of.Name
	s.Must(m.WriteConfig())
}

// waitOneSurvivor waits until exactly one of two agents with the same name has exited and logged the reason.
func waitOneSurvivor(s *harness.Scenario, a, b *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "one of the two members with the same name to exit",
		func(context.Context) (bool, string) {
			return a.Running() != b.Running(), fmt.Sprintf("running: %t, %t", a.Running(), b.Running())
		}))
	s.Must(s.Holds(s.Ctx, 3*time.Second, "exactly one agent keeps running", func(context.Context) (bool, string) {
		return a.Running() != b.Running(), "both exited"
	}))
	exited := a
	if a.Running() {
		exited = b
	}
	s.Must(s.WaitLog(s.Ctx, exited, harness.ShortTimeout, "another member with this name is already running"))
}
