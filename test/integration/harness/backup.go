//go:build integration

package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/feature/backup/restore"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/test/cluster"
)

// BackupTimeout is an upper bound for one backup of a test cluster on a busy machine.
const BackupTimeout = 3 * time.Minute

// OnlyPrimary returns the members of a test that involves one server, in which standbys would only cost time.
func OnlyPrimary() []string { return []string{"a"} }

// BackupScenario is a cluster with a pgBackRest repository in the directory repo.
type BackupScenario struct {
	*Scenario
	Repo string
}

// WithBackup returns o with section as pgha.backup of the initial dynamic configuration, and with backup workers.
func WithBackup(o cluster.Options, section any) cluster.Options {
	dcs, pgha := map[string]any{}, map[string]any{}
	maps.Copy(dcs, o.DCS)
	given, _ := dcs["pgha"].(map[string]any)
	maps.Copy(pgha, given)
	pgha["backup"], dcs["pgha"] = section, pgha
	o.DCS = dcs
	o.BackupWorker = true
	return o
}

// NewBackupScenario starts a cluster with a new repository. more is merged into pgha.backup. It does not wait for the
// first backup.
func NewBackupScenario(t *testing.T, o cluster.Options, more map[string]any) *BackupScenario {
	t.Helper()
	dir := pgtest.Dir(t)
	section := map[string]any{"to": dir}
	config.MergePatch(section, more)
	return &BackupScenario{New(t, WithBackup(o, section)), dir}
}

// TryOverview returns the output of pghactl backup list.
func (s *Scenario) TryOverview() (o backupclient.Overview, err error) {
	out, err := s.Pghactl("backup", "list", "-o", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &o)
	}
	if err != nil {
		return o, fmt.Errorf("%w: %s", err, out)
	}
	return o, nil
}

// WaitOverview waits until pghactl backup list fulfills a condition.
func (s *Scenario) WaitOverview(what string, condition func(backupclient.Overview) bool) (o backupclient.Overview) {
	s.Helper()
	var last time.Time
	var status string
	s.Must(s.WaitFor(s.Ctx, BackupTimeout, what, func(context.Context) (bool, string) {
		if time.Since(last) < 500*time.Millisecond { // each listing starts several processes
			return false, status
		}
		var err error
		o, err = s.TryOverview()
		last, status = time.Now(), fmt.Sprintf("%+v, error: %v", o, err)
		return err == nil && condition(o), status
	}))
	return o
}

// WaitBackups waits until the first repository has at least n backups and no backup is running.
func (s *Scenario) WaitBackups(n int) backupclient.Overview {
	s.Helper()
	return s.WaitOverview(fmt.Sprintf("%d backups", n), func(o backupclient.Overview) bool {
		return len(o.Repos) > 0 && len(o.Repos[0].Backups) >= n &&
			!slices.ContainsFunc(o.Jobs, func(j backupclient.JobOverview) bool { return j.Kind == backupapi.Kind && j.Running != nil })
	})
}

// ArchiveNow switches to a new WAL segment, waits until the first repository has the previous one, and returns its name.
func (s *Scenario) ArchiveNow(primary *cluster.Member) string {
	s.Helper()
	name := s.CompleteSegment(primary)
	s.WaitArchived(name)
	return name
}

// CompleteSegment switches to a new WAL segment, and returns the name of the previous one.
func (s *Scenario) CompleteSegment(primary *cluster.Member) string {
	s.Helper()
	s.SQL(primary, "SELECT pg_logical_emit_message(false, 'test', '')") // an empty segment would not be switched
	return s.SQL(primary, "SELECT pg_walfile_name(pg_switch_wal())")
}

// WaitArchived waits until the first repository has a segment.
func (s *Scenario) WaitArchived(name string) {
	s.Helper()
	s.WaitOverview("segment "+name+" in the repository", func(o backupclient.Overview) bool {
		return slices.ContainsFunc(o.Repos[0].WAL, func(r backupapi.Range) bool { return r.First <= name && name <= r.Last })
	})
}

// SwitchWAL runs a statement, completes its WAL segment and returns the segment's name.
func (s *Scenario) SwitchWAL(m *cluster.Member, statement string) string {
	s.Helper()
	s.SQL(m, statement)
	return s.SQL(m, "SELECT pg_walfile_name(pg_switch_wal())")
}

// WaitSaved waits until the settings in the repository contain want, and returns the repository's catalog.
func (s *BackupScenario) WaitSaved(want string) (c repo.Catalog) {
	s.Helper()
	settings, err := config.ParseBackup("", s.Repo)
	s.Must(err)
	dir := pgtest.Dir(s.T)
	runner := proc.Runner{Credential: pgtest.Credential(s.T), Log: zap.NewNop()} // pgBackRest 2.60 refuses root
	tool := repo.New(settings, repo.Local{Scope: s.Options.Scope, Dir: dir, DataDir: dir, Runner: runner})
	s.Must(tool.Prepare())
	s.Must(os.Chmod(filepath.Join(dir, "pgbackrest.conf"), 0o644))
	s.Must(s.WaitFor(s.Ctx, BackupTimeout, want+" in the saved settings", func(ctx context.Context) (bool, string) {
		c, err = tool.Catalog(ctx, "")
		saved, _ := backup.SavedIn(c)
		return strings.Contains(string(saved.Settings), want), fmt.Sprint(string(saved.Settings), err)
	}))
	return c
}

func (s *Scenario) RestoreStatus() (status restore.Status) {
	s.Helper()
	out, err := s.Pghactl("restore", "status", "-o", "json")
	s.Must(err)
	s.Must(json.Unmarshal([]byte(out), &status))
	return status
}

// WaitRestore waits until the restore is in a phase, and returns its member. A ready member must also serve reads.
func (s *Scenario) WaitRestore(phase election.RestorePhase) *cluster.Member {
	s.Helper()
	var status restore.Status
	s.Must(s.WaitFor(s.Ctx, BackupTimeout, "the restore to be "+string(phase), func(context.Context) (bool, string) {
		status = s.RestoreStatus()
		return status.Phase == phase && (phase != election.RestoreReady || status.ConnURL != ""), fmt.Sprintf("%+v", status)
	}))
	return s.Member(status.Member)
}
