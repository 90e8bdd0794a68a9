//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestDuplicateName_ClonedMachine starts a copy of a running machine, including its data directory, state directory and
// configuration file, with new addresses but the same member name.
func TestDuplicateName_ClonedMachine(t *testing.T) {
	// Not parallel, because it asserts timing.
	// Two hosts are down at a time, and an agent may watch its namesake for a TTL before it exits.
	s := newScenario(t, cluster.Options{Etcd: cluster.EtcdExternal, TTL: 8 * time.Second})
	spare := s.standby()
	s.step("a copy of the running leader is rejected", func(s *scenario) {
		leader := s.waitStable()
		// before the writer starts: the copy freezes the leader, which a client could notice on a busy machine
		s.cloneMachine(spare, leader)
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.must(spare.Start())
		s.waitOneSurvivor(leader, spare)
		s.waitOutput("also uses the member name "+leader.Name, "list")
		s.checkNoFailedWrites(w)
		s.verify(noLoss, fault, w, nil)
	})
	s.step("the copy joins as a standby under a unique name", func(s *scenario) {
		spare.Name = "d"
		s.must(spare.WriteConfig())
		s.must(spare.Start())
		s.waitStable()
	})
	s.step("an agent configured with the leader's data directory waits and reports it", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		leader := s.waitStable()
		server := leader.PostmasterPID()
		startOnLeaderData := func() {
			s.must(spare.Stop(s.ctx))
			s.must(spare.Reconfigure(func(c map[string]any) {
				pg, _ := c["postgresql"].(map[string]any)
				pg["data_dir"] = leader.DataDir()
				cluster.Section(c, "pgha")["state_dir"] = spare.StateDir() + ".other"
			}))
			s.must(spare.Start())
		}
		startOnLeaderData()
		s.waitOutput("data directory is locked by another agent", "list")
		spare.Name = leader.Name // like a container that mounts another container's volume
		startOnLeaderData()
		s.waitOutput("also uses the member name "+leader.Name, "list")
		s.checkNoFailedWrites(w)
		if now := leader.PostmasterPID(); now != server {
			s.Errorf("the leader's postmaster PID changed from %d to %d", server, now)
		}
		s.must(spare.Stop(s.ctx))
		spare.Name = "d"
		s.must(spare.WriteConfig())
		s.must(spare.Start())
		s.waitStable()
	})
	s.step("a standby and its copy start simultaneously", func(s *scenario) {
		b := s.Others(s.waitStable(), spare)[0]
		s.cloneMachine(spare, b)
		s.must(b.Stop(s.ctx))
		s.must(b.Start())
		s.must(spare.Start())
		s.waitOneSurvivor(b, spare)
		s.waitStable()
	})
	s.step("the leader's machine is suspended, replaced by its copy, and resumed", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		leader := s.waitStable()
		s.cloneMachine(spare, leader)
		s.waitStable() // the remaining standby must be the only voter
		fault := cluster.Mono()
		s.must(leader.Freeze(s.ctx, cluster.Node))
		s.waitLonePrimary(s.Others(leader, spare)[0])
		s.must(spare.Start())
		_, err := s.WaitHealthy(s.ctx, 1, recoveryTimeout)
		s.must(err)
		s.must(leader.Thaw(s.ctx))
		s.waitOneSurvivor(leader, spare)
		s.waitStable()
		s.verify(noLoss, fault, w, nil)
	})
}

// cloneMachine turns m into a point-in-time disk copy of a running member. Only the addresses differ.
func (s *scenario) cloneMachine(m, of *cluster.Member) {
	s.Helper()
	s.wipe(m)
	cp := func(dir string) error {
		if out, err := exec.CommandContext(s.ctx, "cp", "-a", dir, m.Volume()).CombinedOutput(); err != nil {
			return fmt.Errorf("could not copy %s: %w: %s", dir, err, out)
		}
		return nil
	}
	s.must(of.Freeze(s.ctx, cluster.Node))
	// The data can take seconds to copy. Only PostgreSQL stays frozen for that, so that a leader keeps its lease.
	s.must(errors.Join(
		cp(of.StateDir()), of.ThawOnly(s.ctx, cluster.Node&^cluster.Server), cp(of.DataDir()), of.Thaw(s.ctx)))
	m.Name = of.Name
	s.must(m.WriteConfig())
}

// waitOneSurvivor waits until exactly one of two agents with the same name has exited and logged the reason.
func (s *scenario) waitOneSurvivor(a, b *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "one of the two members with the same name to exit",
		func(context.Context) (bool, string) {
			return a.Running() != b.Running(), fmt.Sprintf("running: %t, %t", a.Running(), b.Running())
		}))
	s.must(s.Holds(s.ctx, 3*time.Second, "exactly one agent keeps running", func(context.Context) (bool, string) {
		return a.Running() != b.Running(), "both exited"
	}))
	exited := a
	if a.Running() {
		exited = b
	}
	s.must(s.WaitLog(s.ctx, exited, shortTimeout, "another member with this name is already running"))
}
