//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/test/cluster"
)

// removeMember stops a member, and removes it as soon as its key has expired.
func (s *scenario) removeMember(m *cluster.Member) {
	s.Helper()
	s.must(m.Stop(s.ctx))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the removal of "+m.Name, func(context.Context) (bool, string) {
		out, err := s.Pghactl("member", "remove", m.Name, "--force")
		return err == nil, fmt.Sprint(out, err)
	}))
	s.Retire(m)
}

// The cluster has the settings that init gives one host. etcd is separate, so that it outlasts two members.
func TestSize_DurabilityFollowsServers(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Etcd: cluster.EtcdSeparate, Idle: true, DCS: map[string]any{"pgha": map[string]any{"servers": 1}},
	})
	a, b, c := s.Member("a"), s.Member("b"), s.Member("c")
	s.Retire(b)
	s.Retire(c)
	checkSingle := func(s *scenario) {
		s.waitStable()
		s.waitSetting(a, "synchronous_standby_names", "")
		for _, command := range []string{"list", "doctor"} {
			if out, _ := s.Pghactl(command); !strings.Contains(out, s.Options.Scope) || strings.Contains(out, "no_sync_standby") ||
				strings.Contains(out, "no standby can be promoted") {
				s.Errorf("%s reports a missing standby:\n%s", command, out)
			}
		}
		crashed := cluster.Mono()
		if !s.crashBackend(a) {
			s.Fatal("could not crash the server")
		}
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "a commit after the crash", func(ctx context.Context) (bool, string) {
			_, err := a.SQLOnce(ctx, "SELECT pg_current_xact_id(), pg_logical_emit_message(true, 'single', '')")
			return err == nil, fmt.Sprint(err)
		}))
		outage := (cluster.Mono() - crashed).Round(time.Millisecond)
		if s.Logf("the crash stopped commits for %s", outage); outage > s.Options.TTL/2 {
			s.Error("the single server waited before it recovered")
		}
	}
	s.must(a.Start())
	s.step("one server has no warning, and recovers from a crash", func(s *scenario) {
		checkSingle(s)
		s.waitOutput("acknowledged commits as the only server", "history")
	})
	s.step("it leads again when its data has been moved after a crash", func(s *scenario) {
		s.must(a.Crash(s.ctx))
		s.must(os.Remove(filepath.Join(a.DataDir(), datadir.IDFile))) // a copy gets a new data ID too
		s.must(a.PowerOn(s.ctx))
		s.waitStable()
	})
	s.step("the second server confirms commits, which continue without it", func(s *scenario) {
		s.must(s.Enlist().Start())
		s.waitVoters(1)
		s.waitOutput("servers: 2", "show-config")
		s.must(b.Stop(s.ctx))
		s.sql(a, "CREATE TABLE on_one_copy ()")
		s.waitOutput("new commits are lost if the primary is lost", "list")
		s.must(b.Start())
	})
	s.step("the third server begins strict mode, which outlasts failures", func(s *scenario) {
		s.must(s.Enlist().Start())
		s.waitStable()
		s.waitOutput("servers: 3", "show-config")
		s.must(b.Stop(s.ctx))
		s.must(c.Stop(s.ctx))
		s.checkCommitsBlock(a)
		s.must(b.Start())
		s.must(c.Start())
		s.waitStable()
	})
	s.step("removals end strict mode", func(s *scenario) {
		s.removeMember(c)
		s.waitOutput("servers: 2", "show-config")
		s.removeMember(b)
		s.waitOutput("servers: 1", "show-config")
		checkSingle(s)
	})
}

// Two servers with init's settings lose no commit with their primary. etcd is separate, as if there were a witness.
func TestSize_TwoServersLoseNoCommit(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Names: []string{"a", "b"}, Etcd: cluster.EtcdSeparate, HAProxy: true})
	old := s.waitStable()
	w, fault := s.startWriter(cluster.WriterOptions{}), cluster.Mono()
	s.waitSetting(old, "synchronous_standby_names", "ANY 1 ("+s.Others(old)[0].Name+")")
	s.must(old.Crash(s.ctx))
	s.waitWritesOn(w, s.Others(old)[0])
	s.must(old.PowerOn(s.ctx))
	s.verify(noLoss, fault, w, nil)
}

// a and b have the tag of one Kubernetes node. etcd is separate, so that it outlasts both.
func TestSharedNode_LossLosesNoCommit(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Etcd: cluster.EtcdSeparate, HAProxy: true, Idle: true,
		Config: func(name string, config map[string]any) {
			cluster.Section(config, "tags")["k8s_node"] = map[string]string{"a": "n1", "b": "n1", "c": "n2"}[name]
		},
	})
	a, b, c := s.Member("a"), s.Member("b"), s.Member("c")
	s.must(a.Start())
	s.must(s.WaitRole(s.ctx, a, "primary", recoveryTimeout))
	s.must(b.Start())
	s.waitSetting(a, "synchronous_standby_names", "ANY 1 (b)") // as on a single node
	s.must(c.Start())
	s.waitSetting(a, "synchronous_standby_names", "ANY 1 (c)")
	s.must(s.WaitFor(s.ctx, shortTimeout, "c to be the only voter", func(ctx context.Context) (bool, string) {
		key, err := s.Get(ctx, "sync")
		return strings.Contains(key, `"sync_standby":"c"`), fmt.Sprint(key, err)
	}))
	s.waitOutput("a, b share the Kubernetes node n1", "list")
	s.waitOutput("a, b share the Kubernetes node n1", "doctor")

	w, fault := s.startWriter(cluster.WriterOptions{}), cluster.Mono()
	s.must(a.Crash(s.ctx))
	s.must(b.Crash(s.ctx))
	s.waitLonePrimary(c)
	s.waitWritesOn(w, c)
	s.must(a.PowerOn(s.ctx))
	s.must(b.PowerOn(s.ctx))
	s.verify(noLoss, fault, w, nil)
}
