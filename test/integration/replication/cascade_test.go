//go:build integration

package replication

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// waitUpstream waits until m streams from upstream.
func waitUpstream(s *harness.Scenario, m, upstream *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, m.Name+" to stream from "+upstream.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx, "SELECT sender_host || ':' || sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming'")
		return got == upstream.PG(), fmt.Sprint(got, err)
	}))
}

// Two standbys name each other in replicatefrom. The first follows the leader. The second then confirms no commits, so
// it can take over only in an asynchronous cluster.
func TestCascade_CycleAndSwitchover(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	first, second := s.Others(primary)[0], s.Others(primary)[1]
	from := map[string]string{first.Name: second.Name, second.Name: first.Name}
	s.Options.Config = func(name string, c map[string]any) { c["tags"] = map[string]any{"replicatefrom": from[name]} }
	for _, m := range s.Others(primary) {
		s.Must(m.WriteConfig())
		s.Reload(m)
	}
	s.WaitOutput("the tags form a cycle", "list")
	waitUpstream(s, first, primary)
	waitUpstream(s, second, first)
	s.Must(s.WaitVoters(s.Ctx, 1, harness.RecoveryTimeout))
	s.CtlFails("is not a synchronous standby", "switchover", "--candidate", second.Name, "--force")

	s.Patch(map[string]any{"synchronous_mode": false})
	s.Options.Mode = cluster.Asynchronous
	s.WaitSetting(primary, "synchronous_standby_names", "") // the sync key is deleted before that
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	s.CtlSucceeds("switchover", "--candidate", second.Name, "--force")
	s.WaitWritesOn(w, second)
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// PostgreSQL truncates the first of these names and rewrites the other two to the same application_name.
func TestNames_ChangedByPostgreSQL(t *testing.T) {
	t.Parallel()
	names := map[string]string{"a": "a." + strings.Repeat("orders.", 10) + "local", "b": "mönchen", "c": "münchen"}
	o := cluster.Options{Mode: cluster.Synchronous} // commits then depend on one particular name
	o.Idle, o.Config = true, func(member string, c map[string]any) { c["name"] = names[member] }
	s := harness.New(t, o)
	s.Must(s.StartAll())
	// waitSync returns the primary and its synchronous standby, once that is the only voter.
	waitSync := func() (primary, standby *cluster.Member) {
		s.Must(s.WaitFor(s.Ctx, harness.BootTimeout, "a synchronous standby", func(ctx context.Context) (bool, string) {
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
		s.Must(s.WaitRole(s.Ctx, m, "health", harness.BootTimeout))
	}
	out, err := s.Pghactl("switchover", s.Options.Scope, "--candidate", names[standby.Name], "--force")
	s.Log(out)
	s.Must(err)
	s.Must(s.WaitRole(s.Ctx, standby, "primary", harness.PromoteTimeout))
	primary, _ := waitSync()
	s.SQL(primary, "CREATE TABLE acknowledged ()")
	s.Must(primary.Crash(s.Ctx))
	primary, _ = waitSync()
	s.SQL(primary, "TABLE acknowledged")
}
