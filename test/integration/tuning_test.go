//go:build integration

package integration

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// startInLimit starts m inside a control group with a memory limit.
func (s *scenario) startInLimit(m *cluster.Member, bytes int64) *cluster.Limit {
	s.Helper()
	agent, wrapper := s.Options.Agent, filepath.Join(pgtest.Dir(s.T), "agent")
	s.must(pgtest.WriteProgram(wrapper, fmt.Appendf(nil,
		"#!/bin/sh\nuntil grep -q pgha-test- /proc/self/cgroup; do sleep 0.05; done\nexec %s \"$@\"\n", agent)))
	s.Options.Agent = wrapper
	s.must(m.Start())
	s.Options.Agent = agent
	limit, err := cluster.LimitMemory(m.AgentPID(), bytes)
	s.must(err)
	s.Cleanup(func() { _ = limit.Remove() })
	return limit
}

func TestTuning_SmallerMemberClonesAndLeads(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Names: []string{"a", "b"}, Etcd: cluster.EtcdSeparate, Idle: true, // a alone must create the cluster
		Config: func(_ string, config map[string]any) { cluster.RemoveLimits(config) },
	})
	large, small := s.Member("a"), s.Member("b")
	s.must(large.Start())
	s.must(s.WaitRole(s.ctx, large, "primary", recoveryTimeout))
	limit := s.startInLimit(small, 384<<20)
	s.waitStable()
	s.waitQuery(large, "SELECT pg_size_bytes(current_setting('shared_buffers')) > 384 << 20", "true")
	s.waitSetting(small, "shared_buffers", "96MB")
	s.waitSetting(small, "max_connections", "300")
	s.waitSetting(small, "wal_level", "logical")
	if out := s.ctlSucceeds("show-config", "--sizes"); !strings.Contains(out, "384 MiB") || !strings.Contains(out, "96MB") {
		t.Errorf("show-config --sizes lacks the values of b:\n%s", out)
	}
	s.ctlSucceeds("switchover", "--force", "--candidate", small.Name)
	s.waitStable()
	s.sql(small, "CREATE ROLE intern PASSWORD 'not-for-the-view'")
	s.waitQuery(small, "SELECT count(*) > 0 AND NOT bool_or(query ~ 'for-the-view') FROM public.pg_stat_statements", "true")

	// Explicit settings win, and the user's libraries are kept.
	s.sql(small, "ALTER SYSTEM SET maintenance_work_mem = '20MB'")
	s.ctlSucceeds("edit-config", "--force", "-p", "work_mem=5MB", "-p", "shared_preload_libraries=auto_explain")
	s.must(limit.SetMemory(512 << 20))
	s.ctlSucceeds("restart", "--force", "--pending")
	s.waitSetting(small, "shared_preload_libraries", "auto_explain,pg_stat_statements")
	s.waitSetting(small, "work_mem", "5MB")
	s.waitSetting(small, "maintenance_work_mem", "20MB")
	s.waitSetting(small, "shared_buffers", "128MB") // a quarter of the new limit
	s.waitSetting(small, "effective_cache_size", "384MB")
	s.waitStable()
	if out := s.ctlSucceeds("list"); strings.Contains(out, "overridden") || limit.OOMKills() > 0 {
		t.Errorf("%d processes were killed; list:\n%s", limit.OOMKills(), out)
	}

	// A cluster without the setting has stock values, and doctor names the remedy.
	s.ctlSucceeds("edit-config", "--force", "-s", "pgha.tune=null")
	s.ctlSucceeds("restart", "--force", "--pending")
	s.waitSetting(large, "shared_buffers", "128MB")
	out, _ := s.ctlOutput("doctor") // other findings may be critical
	if strings.Count(out, "pgha.tune=true") != 1 {
		t.Errorf("want one finding for the large member:\n%s", out)
	}
}
