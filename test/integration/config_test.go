//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

func TestConfig_DynamicChanges(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	s := newScenario(t, cluster.Options{Parameters: archiveTo(t, archive)})
	s.step("a nostream member replays from the archive only", func(s *scenario) { s.followArchiveOnly(archive) })
	s.step("unarchived WAL of a failed primary reaches the archive",
		func(s *scenario) { s.failWithArchiveBacklog(archive) })
	s.step("a reloadable setting is applied on every server", func(s *scenario) {
		s.patch(parameters(map[string]any{"work_mem": "7MB"}))
		for _, m := range s.Members {
			s.waitSetting(m, "work_mem", "7MB")
		}
	})
	s.step("declared settings are applied once all members agree", func(s *scenario) { s.changeDeclaredSettings() })
	s.step("a setting that requires a restart is reported as pending", func(s *scenario) {
		s.patch(parameters(map[string]any{"max_connections": 60}))
		for _, m := range s.Members {
			s.must(s.WaitFor(s.ctx, shortTimeout, "pending restart of "+m.Name, func(ctx context.Context) (bool, string) {
				status, err := m.Status(ctx)
				return err == nil && status.PendingRestart, fmt.Sprintf("%+v, %v", status, err)
			}))
			s.waitSetting(m, "max_connections", "50")
		}
		// A standby with a lower value than the primary cannot replay its WAL, so it restarts automatically.
		primary := s.waitStable()
		out, err := s.Pghactl("restart", s.Options.Scope, primary.Name, "--force")
		s.must(err)
		s.Log(out)
		for _, m := range s.Members {
			s.waitSetting(m, "max_connections", "60")
		}
		if now := s.waitStable(); now != primary {
			s.Errorf("the restart moved the primary from %s to %s", primary.Name, now.Name)
		}
	})
	s.step("a member cloned from the clonefrom replica streams from the primary", func(s *scenario) {
		primary := s.waitStable()
		source, m := s.Others(primary)[0], s.Others(primary)[1]
		s.must(source.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"clonefrom": true} }))
		out, err := s.Pghactl("reload", s.Options.Scope, source.Name, "--force")
		s.Log(out)
		s.must(err)
		s.must(s.WaitFor(s.ctx, shortTimeout, "the tag to be published", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, "members/"+source.Name)
			return err == nil && strings.Contains(value, "clonefrom"), value
		}))
		out, err = s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.Log(out)
		s.must(err)
		s.must(s.WaitLog(s.ctx, m, recoveryTimeout, "base backup started", source.PG()))
		s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.JobCompleted("clone")))
		s.waitStable()
		s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to stream from "+primary.Name, func(ctx context.Context) (bool, string) {
			names, err := primary.SQL(ctx,
				"SELECT string_agg(application_name, ' ') FROM pg_stat_replication WHERE state = 'streaming'")
			return err == nil && slices.Contains(strings.Fields(names), m.Name), fmt.Sprint(names, err)
		}))
	})
	s.checkPause()
}

// checkPause shortens the lease, because its steps must outlast it.
func (s *scenario) checkPause() {
	const ttl = 8 * time.Second
	s.patch(map[string]any{"ttl": ttl.Seconds(), "loop_wait": 1, "retry_timeout": 1})
	s.step("pause disables failover and resume enables it", func(s *scenario) {
		primary := s.waitStable()
		s.patch(map[string]any{"pause": true})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
		s.must(primary.Kill9(s.ctx, cluster.Server))
		s.must(s.Holds(s.ctx, 2*ttl, "no failover while paused", func(ctx context.Context) (bool, string) {
			for _, m := range s.Others(primary) {
				if m.Code(ctx, "/primary") == 200 {
					return false, m.Name + " is primary"
				}
			}
			return true, ""
		}))
		s.patch(map[string]any{"pause": nil})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be resumed", s.paused(false)))
		s.waitStable()
	})
	s.step("restarting the agent of a paused primary does not affect PostgreSQL", func(s *scenario) {
		primary := s.waitStable()
		s.patch(map[string]any{"pause": true})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
		server := primary.PostmasterPID()
		s.must(primary.Stop(s.ctx))
		s.must(s.Holds(s.ctx, 2*ttl, "PostgreSQL keeps running without its agent",
			func(ctx context.Context) (bool, string) {
				_, err := primary.SQL(ctx, "CREATE TABLE IF NOT EXISTS paused_writes ()")
				return !primary.Running() && primary.PostmasterPID() == server && server != 0 && err == nil, fmt.Sprint(err)
			}))
		s.must(primary.Start())
		s.must(s.WaitRole(s.ctx, primary, "primary", shortTimeout))
		s.patch(map[string]any{"pause": nil})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be resumed", s.paused(false)))
		if now := s.waitStable(); now != primary || now.PostmasterPID() != server {
			s.Errorf("primary was %s with postmaster %d, is now %s with postmaster %d", primary.Name, server, now.Name,
				now.PostmasterPID())
		}
	})
}

// changeDeclaredSettings changes pgha.declared in the members' configuration files, with a manual change of the same
// setting in between.
func (s *scenario) changeDeclaredSettings() {
	s.Helper()
	declare := func(value string, members ...*cluster.Member) {
		for _, m := range members {
			s.must(m.Reconfigure(func(config map[string]any) {
				cluster.Section(config, "pgha")["declared"] = parameters(map[string]any{"work_mem": value})
			}))
			out, err := s.Pghactl("reload", s.Options.Scope, m.Name, "--force")
			s.Log(out)
			s.must(err)
		}
	}
	primary := s.waitStable()
	declare("9MB", s.Members...)
	s.waitSetting(primary, "work_mem", "9MB")
	s.patch(parameters(map[string]any{"work_mem": "10MB"}))
	s.waitSetting(primary, "work_mem", "10MB")
	declare("11MB", primary)
	s.must(s.WaitFor(s.ctx, shortTimeout, "the mismatch to be reported", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return err == nil && strings.Contains(out, "declare different settings"), out
	}))
	s.waitSetting(primary, "work_mem", "10MB")
	declare("11MB", s.Others(primary)...)
	s.waitSetting(primary, "work_mem", "11MB")
}

// archiveTo creates a directory that PostgreSQL can write to, and returns the parameters that archive WAL there.
func archiveTo(t *testing.T, dir string) map[string]any {
	t.Helper()
	for d, mode := range map[string]os.FileMode{dir: 0o777, filepath.Dir(dir): 0o755, filepath.Dir(filepath.Dir(dir)): 0o755} {
		if err := errors.Join(os.MkdirAll(d, mode), os.Chmod(d, mode)); err != nil {
			t.Fatal(err)
		}
	}
	return map[string]any{"archive_mode": "on", "archive_command": "cp %p " + dir + "/%f"}
}

// failWithArchiveBacklog powers off a primary that has unarchived WAL and checks that the WAL still reaches the
// archive. The new primary does not archive it, because it considers the segments it received as already archived.
func (s *scenario) failWithArchiveBacklog(archive string) {
	s.Helper()
	gate, primary := archive+".gate", s.waitStable()
	s.must(os.WriteFile(gate, nil, 0o600))
	closed := "test ! -e " + gate + " && cp %p " + archive + "/%f"
	s.patch(parameters(map[string]any{"archive_command": closed}))
	s.waitSetting(primary, "archive_command", closed)
	var names []string
	for range 3 {
		name, err := primary.SQLOnce(s.ctx, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.must(err)
		names = append(names, name)
		_, err = primary.SQLOnce(s.ctx, "CREATE TABLE IF NOT EXISTS backlog (); DROP TABLE backlog")
		s.must(err)
		_, err = primary.SQLOnce(s.ctx, "SELECT pg_switch_wal()")
		s.must(err)
	}
	has := func(context.Context) (bool, string) {
		for _, name := range names {
			if _, err := os.Stat(filepath.Join(archive, name)); err != nil {
				return false, err.Error()
			}
		}
		return true, ""
	}
	if all, _ := has(s.ctx); all {
		s.Fatalf("segments %v are already archived", names)
	}
	s.must(primary.Crash(s.ctx))
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
	s.must(err)
	s.must(os.Remove(gate))
	s.must(primary.PowerOn(s.ctx))
	s.waitStable()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the backlog to be archived", has))
}

// followArchiveOnly tags a running standby nostream, checks that it follows a switchover through the archive, and
// removes the tag.
func (s *scenario) followArchiveOnly(archive string) {
	s.Helper()
	primary := s.waitStable()
	next, m := s.Others(primary)[0], s.Others(primary)[1]
	s.must(m.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nostream": true} }))
	s.reload(m)
	// Without a restore_command the standby receives no WAL, which the agent must report.
	s.waitReported(m, "no restore_command is set")
	s.must(m.Reconfigure(func(config map[string]any) {
		config["tags"] = map[string]any{"nostream": true}
		config["postgresql"].(map[string]any)["recovery_conf"] = map[string]any{"restore_command": "cp " + archive + "/%f %p"}
	}))
	s.reload(m)
	s.must(s.WaitFor(s.ctx, shortTimeout, "removal of the slot of "+m.Name, func(ctx context.Context) (bool, string) {
		slots, err := primary.SQL(ctx, "SELECT coalesce(string_agg(slot_name, ','), '') FROM pg_replication_slots")
		return err == nil && !strings.Contains(slots, m.Name), fmt.Sprint(slots, err)
	}))
	s.writeAndWaitArchived(primary, m, "before the switchover")
	s.post("/switchover", map[string]any{"leader": primary.Name, "candidate": next.Name}, http.StatusOK, next.Name)
	s.must(s.WaitRole(s.ctx, next, "primary", promoteTimeout))
	s.writeAndWaitArchived(next, m, "after the switchover")
	if streams, err := m.SQLOnce(s.ctx, "SELECT count(*) FROM pg_stat_wal_receiver"); err != nil || streams != "0" {
		s.Errorf("%s has %s WAL receivers, want 0; error: %v", m.Name, streams, err)
	}
	s.must(m.WriteConfig())
	s.reload(m)
	s.waitStable() // the standby streams again
}

// writeAndWaitArchived inserts a row on the primary, switches the WAL segment and waits until m has replayed the row.
func (s *scenario) writeAndWaitArchived(primary, m *cluster.Member, text string) {
	s.Helper()
	for _, statement := range []string{
		"CREATE TABLE IF NOT EXISTS archived (line text)", "INSERT INTO archived VALUES ('" + text + "')", "SELECT pg_switch_wal()",
	} {
		_, err := primary.SQLOnce(s.ctx, statement)
		s.must(err)
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the archived row on "+m.Name, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) FROM archived WHERE line = '"+text+"'")
		return err == nil && n == "1", fmt.Sprint(n, err)
	}))
}

// reload makes the member's agent reload its configuration file.
func (s *scenario) reload(m *cluster.Member) {
	s.Helper()
	resp, err := m.HTTP(s.ctx, http.MethodPost, "/reload", nil)
	s.must(err)
	if resp.Code != http.StatusAccepted {
		s.Fatalf("reload of %s: got %v, want 202", m.Name, resp)
	}
}

func parameters(values map[string]any) map[string]any {
	return map[string]any{"postgresql": map[string]any{"parameters": values}}
}

// waitSetting waits until SHOW returns the wanted value on the member.
func (s *scenario) waitSetting(m *cluster.Member, name, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, fmt.Sprintf("%s = %s on %s", name, want, m.Name),
		func(ctx context.Context) (bool, string) {
			got, err := m.SQL(ctx, "SHOW "+name)
			return err == nil && got == want, fmt.Sprint(got, err)
		}))
}
