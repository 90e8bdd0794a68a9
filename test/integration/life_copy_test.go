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

// TestLifeOfACopiedMachine: somebody makes a new machine out of a copy of one that is in use, with its data, its state directory and its
// configuration file, changes the addresses, and forgets the name.
func TestLifeOfACopiedMachine(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 5 * time.Second})
	spare := s.standby()
	s.chapter("a copy of the leader is started beside it: it is refused", func(s *story) {
		leader := s.settle()
		s.becomes(spare, leader) // the leader stands still meanwhile, which on a busy machine a client would notice
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.ok(spare.Start())
		s.oneStays(leader, spare)
		s.tells("also uses the member name "+leader.Name, "list")
		s.unfailing(w)
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("it gets a name of its own: it is a standby like any other", func(s *story) {
		spare.Name = "d"
		s.ok(spare.WriteConfig())
		s.ok(spare.Start())
		s.settle()
	})
	s.chapter("its file names the leader's data: it waits, and says for what", func(s *story) {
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
		spare.Name = leader.Name // as a container that has the volume of another one
		shares()
		s.tells("also uses the member name "+leader.Name, "list")
		s.unfailing(w)
		if now := leader.PostmasterPID(); now != server {
			s.Errorf("the leader's server was %d, and is %d", server, now)
		}
		s.ok(spare.Stop(s.ctx))
		spare.Name = "d"
		s.ok(spare.WriteConfig())
		s.ok(spare.Start())
		s.settle()
	})
	s.chapter("a standby and its copy are started at one moment", func(s *story) {
		b := s.Others(s.settle(), spare)[0]
		s.becomes(spare, b)
		s.ok(b.Stop(s.ctx))
		s.ok(b.Start())
		s.ok(spare.Start())
		s.oneStays(b, spare)
		s.settle()
	})
	s.chapter("the leader's machine sleeps, its copy takes its place, and it wakes", func(s *story) {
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

// becomes makes a machine a copy of another one, which is in use: as it is on disk at one moment, but for the addresses.
func (s *story) becomes(m, of *cluster.Member) {
	s.Helper()
	s.wipe(m)
	s.ok(of.Freeze(s.ctx, cluster.Node))
	out, err := exec.CommandContext(s.ctx, "cp", "-a", of.DataDir(), of.StateDir(), m.Volume()).CombinedOutput()
	s.ok(of.Thaw(s.ctx))
	if err != nil {
		s.Fatalf("copy the machine: %v: %s", err, out)
	}
	m.Name = of.Name
	s.ok(m.WriteConfig())
}

// oneStays waits until the agent of one of two machines of one name has ended, which says why.
func (s *story) oneStays(a, b *cluster.Member) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "one of two members of one name to give way", func(context.Context) (bool, string) {
		return a.Running() != b.Running(), fmt.Sprintf("run: %t, %t", a.Running(), b.Running())
	}))
	s.ok(s.Holds(s.ctx, 3*time.Second, "one of them stays", func(context.Context) (bool, string) {
		return a.Running() != b.Running(), "both ended"
	}))
	gone := a
	if a.Running() {
		gone = b
	}
	s.ok(s.WaitLog(s.ctx, gone, noticeTime, "another member of this name is running"))
}
