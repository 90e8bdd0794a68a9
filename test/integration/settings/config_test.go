//go:build integration

package settings

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestConfig_DynamicChanges(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	s := harness.New(t, cluster.Options{Parameters: harness.ArchiveTo(t, archive)})
	s.Step("a nostream member replays from the archive only", func(s *harness.Scenario) { followArchiveOnly(s, archive) })
	s.Step("unarchived WAL of a failed primary reaches the archive",
		func(s *harness.Scenario) { failWithArchiveBacklog(s, archive) })
	s.Step("a reloadable setting is applied on every server", func(s *harness.Scenario) {
		s.Patch(harness.Parameters(map[string]any{"work_mem": "7MB"}))
		for _, m := range s.Members {
			s.WaitSetting(m, "work_mem", "7MB")
		}
	})
	s.Step("declared settings are applied once all members agree", func(s *harness.Scenario) { changeDeclaredSettings(s) })
	s.Step("a setting that requires a restart is reported as pending", func(s *harness.Scenario) {
		s.Patch(harness.Parameters(map[string]any{"max_connections": 60}))
		for _, m := range s.Members {
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "pending restart of "+m.Name, func(ctx context.Context) (bool, string) {
				status, err := m.Status(ctx)
				return err == nil && status.PendingRestart, fmt.Sprintf("%+v, %v", status, err)
			}))
			s.WaitSetting(m, "max_connections", "50")
		}
		// A standby with a lower value than the primary cannot replay its WAL, so it restarts automatically.
		primary := s.WaitStable()
		out, err := s.Pghactl("restart", s.Options.Scope, primary.Name, "--force")
		s.Must(err)
		s.Log(out)
		for _, m := range s.Members {
			s.WaitSetting(m, "max_connections", "60")
		}
		if now := s.WaitStable(); now != primary {
			s.Errorf("the restart moved the primary from %s to %s", primary.Name, now.Name)
		}
	})
	s.Step("a member cloned from the clonefrom replica streams from the primary", func(s *harness.Scenario) {
		primary := s.WaitStable()
		source, m := s.Others(primary)[0], s.Others(primary)[1]
		s.Must(source.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"clonefrom": true} }))
		out, err := s.Pghactl("reload", s.Options.Scope, source.Name, "--force")
		s.Log(out)
		s.Must(err)
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the tag to be published", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, "members/"+source.Name)
			return err == nil && strings.Contains(value, "clonefrom"), value
		}))
		out, err = s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.Log(out)
		s.Must(err)
		s.Must(s.WaitLog(s.Ctx, m, harness.RecoveryTimeout, "base backup started", source.PG()))
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.JobCompleted("clone")))
		s.WaitStable()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to stream from "+primary.Name, func(ctx context.Context) (bool, string) {
			names, err := primary.SQL(ctx,
				"SELECT string_agg(application_name, ' ') FROM pg_stat_replication WHERE state = 'streaming'")
			return err == nil && slices.Contains(strings.Fields(names), m.Name), fmt.Sprint(names, err)
		}))
	})
	checkPause(s)
}

// checkPause shortens the lease, because its steps must outlast it.
func checkPause(s *harness.Scenario) {
	const ttl = 8 * time.Second
	s.Patch(map[string]any{"ttl": ttl.Seconds(), "loop_wait": 1, "retry_timeout": 1})
	s.Step("pause disables failover and resume enables it", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.Patch(map[string]any{"pause": true})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
		s.Must(primary.Kill9(s.Ctx, cluster.Server))
		s.Must(s.Holds(s.Ctx, 2*ttl, "no failover while paused", func(ctx context.Context) (bool, string) {
			for _, m := range s.Others(primary) {
				if m.Code(ctx, "/primary") == 200 {
					return false, m.Name + " is primary"
				}
			}
			return true, ""
		}))
		s.Patch(map[string]any{"pause": nil})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be resumed", s.Paused(false)))
		s.WaitStable()
	})
	s.Step("restarting the agent of a paused primary does not affect PostgreSQL", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.Patch(map[string]any{"pause": true})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
		server := primary.PostmasterPID()
		s.Must(primary.Stop(s.Ctx))
		s.Must(s.Holds(s.Ctx, 2*ttl, "PostgreSQL keeps running without its agent",
			func(ctx context.Context) (bool, string) {
				_, err := primary.SQL(ctx, "CREATE TABLE IF NOT EXISTS paused_writes ()")
				return !primary.Running() && primary.PostmasterPID() == server && server != 0 && err == nil, fmt.Sprint(err)
			}))
		s.Must(primary.Start())
		s.Must(s.WaitRole(s.Ctx, primary, "primary", harness.ShortTimeout))
		s.Patch(map[string]any{"pause": nil})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be resumed", s.Paused(false)))
		if now := s.WaitStable(); now != primary || now.PostmasterPID() != server {
			s.Errorf("primary was %s with postmaster %d, is now %s with postmaster %d", primary.Name, server, now.Name,
				now.PostmasterPID())
		}
	})
}

// changeDeclaredSettings changes pgha.declared in the members' configuration files, with a manual change of the same
// setting in between.
func changeDeclaredSettings(s *harness.Scenario) {
	s.Helper()
	declare := func(value string, members ...*cluster.Member) {
		for _, m := range members {
			s.Must(m.Reconfigure(func(config map[string]any) {
				cluster.Section(config, "pgha")["declared"] = harness.Parameters(map[string]any{"work_mem": value})
			}))
			out, err := s.Pghactl("reload", s.Options.Scope, m.Name, "--force")
			s.Log(out)
			s.Must(err)
		}
	}
	primary := s.WaitStable()
	declare("9MB", s.Members...)
	s.WaitSetting(primary, "work_mem", "9MB")
	s.Patch(harness.Parameters(map[string]any{"work_mem": "10MB"}))
	s.WaitSetting(primary, "work_mem", "10MB")
	declare("11MB", primary)
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the mismatch to be reported", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return err == nil && strings.Contains(out, "declare different settings"), out
	}))
	s.WaitSetting(primary, "work_mem", "10MB")
	declare("11MB", s.Others(primary)...)
	s.WaitSetting(primary, "work_mem", "11MB")
}

// failWithArchiveBacklog powers off a primary that has unarchived WAL and checks that the WAL still reaches the
// archive. The new primary does not archive it, because it considers the segments it received as already archived.
func failWithArchiveBacklog(s *harness.Scenario, archive string) {
	s.Helper()
	gate, primary := archive+".gate", s.WaitStable()
	s.Must(os.WriteFile(gate, nil, 0o600))
	closed := "test ! -e " + gate + " && cp %p " + archive + "/%f"
	s.Patch(harness.Parameters(map[string]any{"archive_command": closed}))
	s.WaitSetting(primary, "archive_command", closed)
	var names []string
	for range 3 {
		name, err := primary.SQLOnce(s.Ctx, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.Must(err)
		names = append(names, name)
		_, err = primary.SQLOnce(s.Ctx, "CREATE TABLE IF NOT EXISTS backlog (); DROP TABLE backlog")
		s.Must(err)
		_, err = primary.SQLOnce(s.Ctx, "SELECT pg_switch_wal()")
		s.Must(err)
	}
	has := func(context.Context) (bool, string) {
		for _, name := range names {
			if _, err := os.Stat(filepath.Join(archive, name)); err != nil {
				return false, err.Error()
			}
		}
		return true, ""
	}
	if all, _ := has(s.Ctx); all {
		s.Fatalf("segments %v are already archived", names)
	}
	s.Must(primary.Crash(s.Ctx))
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
	s.Must(err)
	s.Must(os.Remove(gate))
	s.Must(primary.PowerOn(s.Ctx))
	s.WaitStable()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the backlog to be archived", has))
}

// followArchiveOnly tags a running standby nostream, checks that it follows a switchover through the archive, and
// removes the tag.
func followArchiveOnly(s *harness.Scenario, archive string) {
	s.Helper()
	primary := s.WaitStable()
	next, m := s.Others(primary)[0], s.Others(primary)[1]
	s.Must(m.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nostream": true} }))
	s.Reload(m)
	// Without a restore_command the standby receives no WAL, which the agent must report.
	s.WaitReported(m, "no restore_command is set")
	s.Must(m.Reconfigure(func(config map[string]any) {
		config["tags"] = map[string]any{"nostream": true}
		config["postgresql"].(map[string]any)["recovery_conf"] = map[string]any{"restore_command": "cp " + archive + "/%f %p"}
	}))
	s.Reload(m)
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "removal of the slot of "+m.Name, func(ctx context.Context) (bool, string) {
		slots, err := primary.SQL(ctx, "SELECT coalesce(string_agg(slot_name, ','), '') FROM pg_replication_slots")
		return err == nil && !strings.Contains(slots, m.Name), fmt.Sprint(slots, err)
	}))
	writeAndWaitArchived(s, primary, m, "before the switchover")
	s.Post("/switchover", map[string]any{"leader": primary.Name, "candidate": next.Name}, http.StatusOK, next.Name)
	s.Must(s.WaitRole(s.Ctx, next, "primary", harness.PromoteTimeout))
	writeAndWaitArchived(s, next, m, "after the switchover")
	if streams, err := m.SQLOnce(s.Ctx, "SELECT count(*) FROM pg_stat_wal_receiver"); err != nil || streams != "0" {
		s.Errorf("%s has %s WAL receivers, want 0; error: %v", m.Name, streams, err)
	}
	s.Must(m.WriteConfig())
	s.Reload(m)
	s.WaitStable() // the standby streams again
}

// writeAndWaitArchived inserts a row on the primary, switches the WAL segment and waits until m has replayed the row.
func writeAndWaitArchived(s *harness.Scenario, primary, m *cluster.Member, text string) {
	s.Helper()
	for _, statement := range []string{
		"CREATE TABLE IF NOT EXISTS archived (line text)", "INSERT INTO archived VALUES ('" + text + "')", "SELECT pg_switch_wal()",
	} {
		_, err := primary.SQLOnce(s.Ctx, statement)
		s.Must(err)
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the archived row on "+m.Name, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) FROM archived WHERE line = '"+text+"'")
		return err == nil && n == "1", fmt.Sprint(n, err)
	}))
}
