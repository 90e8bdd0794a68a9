//go:build integration

package integration

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/test/cluster"
)

// waitUpstream waits until m streams from upstream.
func (s *scenario) waitUpstream(m, upstream *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to stream from "+upstream.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx, "SELECT sender_host || ':' || sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming'")
		return got == upstream.PG(), fmt.Sprint(got, err)
	}))
}

// Two standbys name each other in replicatefrom. The first follows the leader. The second then confirms no commits, so
// it can take over only in an asynchronous cluster.
func TestCascade_CycleAndSwitchover(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	first, second := s.Others(primary)[0], s.Others(primary)[1]
	from := map[string]string{first.Name: second.Name, second.Name: first.Name}
	s.Options.Config = func(name string, c map[string]any) { c["tags"] = map[string]any{"replicatefrom": from[name]} }
	for _, m := range s.Others(primary) {
		s.must(m.WriteConfig())
		s.reload(m)
	}
	s.waitOutput("the tags form a cycle", "list")
	s.waitUpstream(first, primary)
	s.waitUpstream(second, first)
	s.must(s.WaitVoters(s.ctx, 1, recoveryTimeout))
	s.ctlFails("is not a synchronous standby", "switchover", "--candidate", second.Name, "--force")

	s.patch(map[string]any{"synchronous_mode": false})
	s.Options.Mode = cluster.Asynchronous
	s.waitSetting(primary, "synchronous_standby_names", "") // the sync key is deleted before that
	w := s.startWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	s.ctlSucceeds("switchover", "--candidate", second.Name, "--force")
	s.waitWritesOn(w, second)
	s.verify(noLoss, fault, w, nil)
}

// PostgreSQL truncates the first of these names and rewrites the other two to the same application_name.
func TestNames_ChangedByPostgreSQL(t *testing.T) {
	t.Parallel()
	names := map[string]string{"a": "a." + strings.Repeat("orders.", 10) + "local", "b": "mönchen", "c": "münchen"}
	o := cluster.Options{Mode: cluster.Synchronous} // commits then depend on one particular name
	o.Idle, o.Config = true, func(member string, c map[string]any) { c["name"] = names[member] }
	s := newScenario(t, o)
	s.must(s.StartAll())
	// waitSync returns the primary and its synchronous standby, once that is the only voter.
	waitSync := func() (primary, standby *cluster.Member) {
		s.must(s.WaitFor(s.ctx, bootTimeout, "a synchronous standby", func(ctx context.Context) (bool, string) {
			if primary = s.Primary(ctx); primary == nil {
				return false, "no primary"
			}
			app, err := primary.SQL(ctx, "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
			for _, standby = range s.Others(primary) {
				if app == postgres.ApplicationName(names[standby.Name]) && standby.Code(ctx, "/sync") == 200 {
					return true, ""
				}
			}
			return false, fmt.Sprint(app, err)
		}))
		return primary, standby
	}
	_, standby := waitSync()
	for _, m := range s.Members {
		s.must(s.WaitRole(s.ctx, m, "health", bootTimeout))
	}
	out, err := s.Pghactl("switchover", s.Options.Scope, "--candidate", names[standby.Name], "--force")
	s.Log(out)
	s.must(err)
	s.must(s.WaitRole(s.ctx, standby, "primary", promoteTimeout))
	primary, _ := waitSync()
	s.sql(primary, "CREATE TABLE acknowledged ()")
	s.must(primary.Crash(s.ctx))
	primary, _ = waitSync()
	s.sql(primary, "TABLE acknowledged")
}
