//go:build integration

package integration

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestDuplicateName_ClonedMachine starts a copy of a running machine, including its data directory, state directory and
// configuration file, with new addresses but the same member name.
func TestDuplicateName_ClonedMachine(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 5 * time.Second})
	spare := s.standby()
	s.chapter("a copy of the running leader is rejected", func(s *story) {
		leader := s.settle()
		// before the writer starts: the copy freezes the leader, which a client could notice on a busy machine
		s.becomes(spare, leader)
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.ok(spare.Start())
		s.oneStays(leader, spare)
		s.tells("also uses the member name "+leader.Name, "list")
		s.unfailing(w)
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("the copy joins as a standby under a unique name", func(s *story) {
		spare.Name = "d"
		s.ok(spare.WriteConfig())
		s.ok(spare.Start())
		s.settle()
	})
	s.chapter("an agent configured with the leader's data directory waits and reports it", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		leader := s.settle()
		server := leader.PostmasterPID()
		shares := func() {
			s.ok(spare.Stop(s.ctx))
			s.ok(spare.Reconfigure(func(c map[string]any) {
				pg, _ := c["postgresql"].(map[string]any)
				pg["data_dir"], c["pgha"] = leader.DataDir(), map[string]any{"state_dir": spare.StateDir() + ".other"}
			}))
			s.ok(spare.Start())
		}
		shares()
		s.tells("data directory is locked by another agent", "list")
		spare.Name = leader.Name // like a container that mounts another container's volume
		shares()
		s.tells("also uses the member name "+leader.Name, "list")
		s.unfailing(w)
		if now := leader.PostmasterPID(); now != server {
			s.Errorf("the leader's postmaster PID changed from %d to %d", server, now)
		}
		s.ok(spare.Stop(s.ctx))
		spare.Name = "d"
		s.ok(spare.WriteConfig())
		s.ok(spare.Start())
		s.settle()
	})
	s.chapter("a standby and its copy start simultaneously", func(s *story) {
		b := s.Others(s.settle(), spare)[0]
		s.becomes(spare, b)
		s.ok(b.Stop(s.ctx))
		s.ok(b.Start())
		s.ok(spare.Start())
		s.oneStays(b, spare)
		s.settle()
	})
	s.chapter("the leader's machine is suspended, replaced by its copy, and resumed", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		leader := s.settle()
		s.becomes(spare, leader)
		fault := cluster.Mono()
		s.ok(leader.Freeze(s.ctx, cluster.Node))
		_, err := s.WaitPrimary(s.ctx, promoteTime, leader)
		s.ok(err)
		s.ok(spare.Start())
		_, err = s.WaitHealthy(s.ctx, 1, healTime)
		s.ok(err)
		s.ok(leader.Thaw(s.ctx))
		s.oneStays(leader, spare)
		s.settle()
		s.judge(tailLost, fault, w, nil)
	})
}

// cloneMachine turns m into a point-in-time disk copy of a running member. Only the addresses differ.
func (s *story) becomes(m, of *cluster.Member) {
	s.Helper()
	s.wipe(m)
	s.ok(of.Freeze(s.ctx, cluster.Node))
	out, err := exec.CommandContext(s.ctx, "cp", "-a", of.DataDir(), of.StateDir(), m.Volume()).CombinedOutput()
	s.ok(of.Thaw(s.ctx))
	if err != nil {
		s.Fatalf("could not copy the machine: %v: %s", err, out)
	}
	m.Name = of.Name
	s.ok(m.WriteConfig())
}

// waitOneSurvivor waits until exactly one of two agents with the same name has exited and logged the reason.
func (s *story) oneStays(a, b *cluster.Member) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "one of the two members with the same name to exit", func(context.Context) (bool, string) {
		return a.Running() != b.Running(), fmt.Sprintf("running: %t, %t", a.Running(), b.Running())
	}))
	s.ok(s.Holds(s.ctx, 3*time.Second, "exactly one agent keeps running", func(context.Context) (bool, string) {
		return a.Running() != b.Running(), "both exited"
	}))
	gone := a
	if a.Running() {
		gone = b
	}
	s.ok(s.WaitLog(s.ctx, gone, noticeTime, "another member of this name is running"))
}
