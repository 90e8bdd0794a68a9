//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// backupTimeout is an upper bound for one backup of a test cluster on a busy machine.
const backupTimeout = 3 * time.Minute

// expiringTTL is for the tests that wait for the lease of a lost host to expire.
const expiringTTL = 10 * time.Second

// onlyPrimary returns the members of a test that involves one server, in which standbys would only cost time.
func onlyPrimary() []string { return []string{"a"} }

// oneStandby returns the members of a test that must know in advance which standby pgha chooses for a job.
func oneStandby() []string { return []string{"a", "b"} }

// wipeStandby returns a standby that is powered off and has no data. Its agent has stopped cleanly, so that the next
// one need not wait for its lease.
func (s *scenario) wipeStandby() *cluster.Member {
	s.Helper()
	m := s.standby()
	s.must(m.Stop(s.ctx))
	return s.wipe(m)
}

// backupScenario is a cluster with a pgBackRest repository in the directory repo.
type backupScenario struct {
	*scenario
	repo string
}

// withBackup returns o with section as pgha.backup of the initial dynamic configuration, and with backup workers.
func withBackup(o cluster.Options, section any) cluster.Options {
	dcs, pgha := map[string]any{}, map[string]any{}
	maps.Copy(dcs, o.DCS)
	given, _ := dcs["pgha"].(map[string]any)
	maps.Copy(pgha, given)
	pgha["backup"], dcs["pgha"] = section, pgha
	o.DCS = dcs
	o.BackupWorker = true
	return o
}

// newBackupScenario starts a cluster with a new repository. more is merged into pgha.backup. It does not wait for the
// first backup.
func newBackupScenario(t *testing.T, o cluster.Options, more map[string]any) *backupScenario {
	t.Helper()
	dir := pgtest.Dir(t)
	section := map[string]any{"to": dir}
	config.MergePatch(section, more)
	return &backupScenario{newScenario(t, withBackup(o, section)), dir}
}

// tryOverview returns the output of pghactl backup list.
func (s *scenario) tryOverview() (o backup.Overview, err error) {
	out, err := s.Pghactl("backup", "list", "-o", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &o)
	}
	if err != nil {
		return o, fmt.Errorf("%w: %s", err, out)
	}
	return o, nil
}

// overview is like tryOverview, but fails the test on an error.
func (s *scenario) overview() backup.Overview {
	s.Helper()
	o, err := s.tryOverview()
	s.must(err)
	return o
}

// waitOverview waits until pghactl backup list fulfills a condition.
func (s *scenario) waitOverview(what string, condition func(backup.Overview) bool) (o backup.Overview) {
	s.Helper()
	var last time.Time
	var status string
	s.must(s.WaitFor(s.ctx, backupTimeout, what, func(context.Context) (bool, string) {
		if time.Since(last) < 500*time.Millisecond { // each listing starts several processes
			return false, status
		}
		var err error
		o, err = s.tryOverview()
		last, status = time.Now(), fmt.Sprintf("%+v, error: %v", o, err)
		return err == nil && condition(o), status
	}))
	return o
}

// waitBackups waits until the first repository has at least n backups and no backup is running.
func (s *scenario) waitBackups(n int) backup.Overview {
	s.Helper()
	return s.waitOverview(fmt.Sprintf("%d backups", n), func(o backup.Overview) bool {
		return len(o.Repos) > 0 && len(o.Repos[0].Backups) >= n &&
			!slices.ContainsFunc(o.Jobs, func(j backup.JobOverview) bool { return j.Kind == backup.Kind && j.Running != nil })
	})
}

// archiveNow switches to a new WAL segment, waits until the first repository has the previous one, and returns its name.
func (s *scenario) archiveNow(primary *cluster.Member) string {
	s.Helper()
	name := s.completeSegment(primary)
	s.waitArchived(name)
	return name
}

// completeSegment switches to a new WAL segment, and returns the name of the previous one.
func (s *scenario) completeSegment(primary *cluster.Member) string {
	s.Helper()
	s.sql(primary, "SELECT pg_logical_emit_message(false, 'test', '')") // an empty segment would not be switched
	return s.sql(primary, "SELECT pg_walfile_name(pg_switch_wal())")
}

// waitArchived waits until the first repository has a segment.
func (s *scenario) waitArchived(name string) {
	s.Helper()
	s.waitOverview("segment "+name+" in the repository", func(o backup.Overview) bool {
		return slices.ContainsFunc(o.Repos[0].WAL, func(r repo.Range) bool { return r.First <= name && name <= r.Last })
	})
}

// pgbackrest runs the tool with the configuration that a member has generated, and returns its output.
func (s *scenario) pgbackrest(m *cluster.Member, args ...string) string {
	s.Helper()
	options := []string{"--config-path=" + config.BackupDir(m.StateDir()), "--stanza=" + s.Options.Scope}
	return pgtest.Run(s.T, "pgbackrest", append(options, args...)...)
}

// mustPghactl runs pghactl, and fails the test unless it succeeds.
func (s *scenario) mustPghactl(args ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	if err != nil {
		s.Fatalf("pghactl %v: %v: %s", args, err, out)
	}
	return out
}
