//go:build integration

package settings

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// startInLimit starts m inside a control group with a memory limit.
func startInLimit(s *harness.Scenario, m *cluster.Member, bytes int64) *cluster.Limit {
	s.Helper()
	agent, wrapper := s.Options.Agent, filepath.Join(pgtest.Dir(s.T), "agent")
	s.Must(pgtest.WriteProgram(wrapper, fmt.Appendf(nil,
		"#!/bin/sh\nuntil grep -q pgha-test- /proc/self/cgroup; do sleep 0.05; done\nexec %s \"$@\"\n", agent)))
	s.Options.Agent = wrapper
	s.Must(m.Start())
	s.Options.Agent = agent
	limit, err := cluster.LimitMemory(m.AgentPID(), bytes)
	s.Must(err)
	s.Cleanup(func() { _ = limit.Remove() })
	return limit
}

func TestTuning_SmallerMemberClonesAndLeads(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Names: []string{"a", "b"}, Etcd: cluster.EtcdSeparate, Idle: true, // a alone must create the cluster
		Config: func(_ string, config map[string]any) { cluster.RemoveLimits(config) },
	})
	large, small := s.Member("a"), s.Member("b")
	s.Must(large.Start())
	s.Must(s.WaitRole(s.Ctx, large, "primary", harness.RecoveryTimeout))
	limit := startInLimit(s, small, 384<<20)
	s.WaitStable()
	s.WaitQuery(large, "SELECT pg_size_bytes(current_setting('shared_buffers')) > 384 << 20", "true")
	s.WaitSetting(small, "shared_buffers", "96MB")
	s.WaitSetting(small, "max_connections", "300")
	s.WaitSetting(small, "wal_level", "logical")
	if out := s.CtlSucceeds("show-config", "--sizes"); !strings.Contains(out, "384 MiB") || !strings.Contains(out, "96MB") {
		t.Errorf("show-config --sizes lacks the values of b:\n%s", out)
	}
	s.CtlSucceeds("switchover", "--force", "--candidate", small.Name)
	s.WaitStable()
	s.SQL(small, "CREATE ROLE intern PASSWORD 'not-for-the-view'")
	s.WaitQuery(small, "SELECT count(*) > 0 AND NOT bool_or(query ~ 'for-the-view') FROM public.pg_stat_statements", "true")

	// Explicit settings win, and the user's libraries are kept.
	s.SQL(small, "ALTER SYSTEM SET maintenance_work_mem = '20MB'")
	s.CtlSucceeds("edit-config", "--force", "-p", "work_mem=5MB", "-p", "shared_preload_libraries=auto_explain")
	s.Must(limit.SetMemory(512 << 20))
	s.CtlSucceeds("restart", "--force", "--pending")
	s.WaitSetting(small, "shared_preload_libraries", "auto_explain,pg_stat_statements")
	s.WaitSetting(small, "work_mem", "5MB")
	s.WaitSetting(small, "maintenance_work_mem", "20MB")
	s.WaitSetting(small, "shared_buffers", "128MB") // a quarter of the new limit
	s.WaitSetting(small, "effective_cache_size", "384MB")
	s.WaitStable()
	if out := s.CtlSucceeds("list"); strings.Contains(out, "overridden") || limit.OOMKills() > 0 {
		t.Errorf("%d processes were killed; list:\n%s", limit.OOMKills(), out)
	}

	// A cluster without the setting has stock values, and doctor names the remedy.
	s.CtlSucceeds("edit-config", "--force", "-s", "pgha.tune=null")
	s.CtlSucceeds("restart", "--force", "--pending")
	s.WaitSetting(large, "shared_buffers", "128MB")
	out, _ := s.CtlOutput("doctor") // other findings may be critical
	if strings.Count(out, "pgha.tune=true") != 1 {
		t.Errorf("want one finding for the large member:\n%s", out)
	}
}
