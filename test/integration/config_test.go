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
	s := begin(t, cluster.Options{TTL: 8 * time.Second, Parameters: archiveTo(t, archive)})
	s.chapter("a nostream member replays from the archive only", func(s *story) { s.archiveOnly(archive) })
	s.chapter("unarchived WAL of a failed primary reaches the archive", func(s *story) { s.backlog(archive) })
	s.chapter("a reloadable setting is applied on every server", func(s *story) {
		s.patch(parameters(map[string]any{"work_mem": "7MB"}))
		for _, m := range s.Members {
			s.shows(m, "work_mem", "7MB")
		}
	})
	s.chapter("declared settings are applied once all members agree", func(s *story) { s.declared() })
	s.chapter("a setting that requires a restart is reported as pending", func(s *story) {
		s.patch(parameters(map[string]any{"max_connections": 60}))
		for _, m := range s.Members {
			s.ok(s.WaitFor(s.ctx, noticeTime, "pending restart of "+m.Name, func(ctx context.Context) (bool, string) {
				status, err := m.Status(ctx)
				return err == nil && status.PendingRestart, fmt.Sprintf("%+v, %v", status, err)
			}))
			s.shows(m, "max_connections", "50")
		}
		// A standby with a lower value than the primary cannot replay its WAL, so it restarts automatically.
		primary := s.settle()
		out, err := s.Pghactl("restart", s.Options.Scope, primary.Name, "--force")
		s.ok(err)
		s.Log(out)
		for _, m := range s.Members {
			s.shows(m, "max_connections", "60")
		}
		if now := s.settle(); now != primary {
			s.Errorf("the restart moved the primary from %s to %s", primary.Name, now.Name)
		}
	})
	s.chapter("pause disables failover and resume enables it", func(s *story) {
		primary := s.settle()
		s.patch(map[string]any{"pause": true})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be paused", s.paused(true)))
		s.ok(primary.Kill9(s.ctx, cluster.Server))
		s.ok(s.Holds(s.ctx, 2*s.Options.TTL, "no failover while paused", func(ctx context.Context) (bool, string) {
			for _, m := range s.Others(primary) {
				if m.Code(ctx, "/primary") == 200 {
					return false, m.Name + " is primary"
				}
			}
			return true, ""
		}))
		s.patch(map[string]any{"pause": nil})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be resumed", s.paused(false)))
		s.settle()
	})
	s.chapter("restarting the agent of a paused primary does not affect PostgreSQL", func(s *story) {
		primary := s.settle()
		s.patch(map[string]any{"pause": true})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be paused", s.paused(true)))
		server := primary.PostmasterPID()
		s.ok(primary.Stop(s.ctx))
		s.ok(s.Holds(s.ctx, 2*s.Options.TTL, "PostgreSQL keeps running without its agent", func(ctx context.Context) (bool, string) {
			_, err := primary.SQL(ctx, "CREATE TABLE IF NOT EXISTS paused_writes ()")
			return !primary.Running() && primary.PostmasterPID() == server && server != 0 && err == nil, fmt.Sprint(err)
		}))
		s.ok(primary.Start())
		s.ok(s.WaitRole(s.ctx, primary, "primary", noticeTime))
		s.patch(map[string]any{"pause": nil})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be resumed", s.paused(false)))
		if now := s.settle(); now != primary || now.PostmasterPID() != server {
			s.Errorf("primary was %s with postmaster %d, is now %s with postmaster %d", primary.Name, server, now.Name, now.PostmasterPID())
		}
	})
	s.chapter("a member cloned from the clonefrom replica streams from the primary", func(s *story) {
		primary := s.settle()
		source, m := s.Others(primary)[0], s.Others(primary)[1]
		s.ok(source.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"clonefrom": true} }))
		out, err := s.Pghactl("reload", s.Options.Scope, source.Name, "--force")
		s.Log(out)
		s.ok(err)
		s.ok(s.WaitFor(s.ctx, noticeTime, "the tag to be published", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, "members/"+source.Name)
			return err == nil && strings.Contains(value, "clonefrom"), value
		}))
		out, err = s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.Log(out)
		s.ok(err)
		s.ok(s.WaitLog(s.ctx, m, healTime, "clone started", source.PG()))
		s.ok(s.WaitLog(s.ctx, m, healTime, "job done", "clone"))
		s.settle()
		s.ok(s.WaitFor(s.ctx, noticeTime, m.Name+" to stream from "+primary.Name, func(ctx context.Context) (bool, string) {
			names, err := primary.SQL(ctx, "SELECT string_agg(application_name, ' ') FROM pg_stat_replication WHERE state = 'streaming'")
			return err == nil && slices.Contains(strings.Fields(names), m.Name), fmt.Sprint(names, err)
		}))
	})
}

// changeDeclaredSettings changes pgha.declared in the members' configuration files, with a manual change of the same
// setting in between.
func (s *story) declared() {
	s.Helper()
	declare := func(value string, members ...*cluster.Member) {
		for _, m := range members {
			s.ok(m.Reconfigure(func(config map[string]any) {
				section, _ := config["pgha"].(map[string]any)
				if section == nil {
					section = map[string]any{}
				}
				section["declared"] = parameters(map[string]any{"work_mem": value})
				config["pgha"] = section
			}))
			out, err := s.Pghactl("reload", s.Options.Scope, m.Name, "--force")
			s.Log(out)
			s.ok(err)
		}
	}
	primary := s.settle()
	declare("9MB", s.Members...)
	s.shows(primary, "work_mem", "9MB")
	s.patch(parameters(map[string]any{"work_mem": "10MB"}))
	s.shows(primary, "work_mem", "10MB")
	declare("11MB", primary)
	s.ok(s.WaitFor(s.ctx, noticeTime, "the mismatch to be reported", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return err == nil && strings.Contains(out, "declare different settings"), out
	}))
	s.shows(primary, "work_mem", "10MB")
	declare("11MB", s.Others(primary)...)
	s.shows(primary, "work_mem", "11MB")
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
func (s *story) backlog(archive string) {
	s.Helper()
	gate, primary := archive+".gate", s.settle()
	s.ok(os.WriteFile(gate, nil, 0o600))
	closed := "test ! -e " + gate + " && cp %p " + archive + "/%f"
	s.patch(parameters(map[string]any{"archive_command": closed}))
	s.shows(primary, "archive_command", closed)
	var names []string
	for range 3 {
		name, err := primary.SQL(s.ctx, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.ok(err)
		names = append(names, name)
		_, err = primary.SQL(s.ctx, "CREATE TABLE IF NOT EXISTS backlog (); DROP TABLE backlog")
		s.ok(err)
		_, err = primary.SQL(s.ctx, "SELECT pg_switch_wal()")
		s.ok(err)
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
	s.ok(primary.PowerOff(s.ctx))
	_, err := s.WaitPrimary(s.ctx, promoteTime, primary)
	s.ok(err)
	s.ok(os.Remove(gate))
	s.ok(primary.PowerOn(s.ctx))
	s.settle()
	s.ok(s.WaitFor(s.ctx, noticeTime, "the backlog to be archived", has))
}

// followArchiveOnly tags a running standby nostream, checks that it follows a switchover through the archive, and
// removes the tag.
func (s *story) archiveOnly(archive string) {
	s.Helper()
	primary := s.settle()
	next, m := s.Others(primary)[0], s.Others(primary)[1]
	s.ok(m.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nostream": true} }))
	s.reload(m)
	// Without a restore_command the standby receives no WAL, which the agent must report.
	s.says(m, "no restore_command is set")
	s.ok(m.Reconfigure(func(config map[string]any) {
		config["tags"] = map[string]any{"nostream": true}
		config["postgresql"].(map[string]any)["recovery_conf"] = map[string]any{"restore_command": "cp " + archive + "/%f %p"}
	}))
	s.reload(m)
	s.ok(s.WaitFor(s.ctx, noticeTime, "removal of the slot of "+m.Name, func(ctx context.Context) (bool, string) {
		slots, err := primary.SQL(ctx, "SELECT coalesce(string_agg(slot_name, ','), '') FROM pg_replication_slots")
		return err == nil && !strings.Contains(slots, m.Name), fmt.Sprint(slots, err)
	}))
	s.arrives(primary, m, "before the switchover")
	s.post("/switchover", map[string]any{"leader": primary.Name, "candidate": next.Name}, http.StatusOK, next.Name)
	s.ok(s.WaitRole(s.ctx, next, "primary", promoteTime))
	s.arrives(next, m, "after the switchover")
	if streams, err := m.SQL(s.ctx, "SELECT count(*) FROM pg_stat_wal_receiver"); err != nil || streams != "0" {
		s.Errorf("%s has %s WAL receivers, want 0; error: %v", m.Name, streams, err)
	}
	s.ok(m.WriteConfig())
	s.reload(m)
	s.settle() // the standby streams again
}

// writeAndWaitArchived inserts a row on the primary, switches the WAL segment and waits until m has replayed the row.
func (s *story) arrives(primary, m *cluster.Member, text string) {
	s.Helper()
	for _, statement := range []string{
		"CREATE TABLE IF NOT EXISTS archived (line text)", "INSERT INTO archived VALUES ('" + text + "')", "SELECT pg_switch_wal()",
	} {
		_, err := primary.SQL(s.ctx, statement)
		s.ok(err)
	}
	s.ok(s.WaitFor(s.ctx, healTime, "the archived row on "+m.Name, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) FROM archived WHERE line = '"+text+"'")
		return err == nil && n == "1", fmt.Sprint(n, err)
	}))
}

// reload makes the member's agent reload its configuration file.
func (s *story) reload(m *cluster.Member) {
	s.Helper()
	answer, err := m.HTTP(s.ctx, http.MethodPost, "/reload", nil)
	s.ok(err)
	if answer.Code != http.StatusAccepted {
		s.Fatalf("reload of %s: got %v, want 202", m.Name, answer)
	}
}

func parameters(values map[string]any) map[string]any {
	return map[string]any{"postgresql": map[string]any{"parameters": values}}
}

// waitSetting waits until SHOW returns the wanted value on the member.
func (s *story) shows(m *cluster.Member, name, want string) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, fmt.Sprintf("%s = %s on %s", name, want, m.Name), func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx, "SHOW "+name)
		return err == nil && got == want, fmt.Sprint(got, err)
	}))
}
