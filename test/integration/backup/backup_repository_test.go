//go:build integration && backups

package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/profile"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// moveEntries moves the content of a directory, as mounting or unmounting it would.
func moveEntries(s *harness.Scenario, from, to string) {
	s.Helper()
	entries, err := os.ReadDir(from)
	s.Must(err)
	for _, e := range entries {
		s.Must(os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
	}
}

func TestBackup_EmptyDirectoryIsNoNewRepository(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dumps := pgtest.Dir(t)
	s := harness.NewBackupScenario(t, cluster.Options{}, map[string]any{"logical": map[string]any{"to": dumps}})
	first := s.WaitBackups(1).Repos[0].Backups[0]
	waitDumps(s.Scenario, dumpapi.Complete)
	former := s.WaitStable()
	s.WaitOutput("last_full", "store", "get", "pgha/backup")
	hidden, hiddenDumps := pgtest.Dir(t), pgtest.Dir(t)
	s.Step("nothing is stored until the storage is mounted", func(s2 *harness.Scenario) {
		moveEntries(s2, s.Repo, hidden)
		moveEntries(s2, dumps, hiddenDumps)
		// A stanza from before the storage was first mounted lies under the mount point.
		pgtest.Run(t, "cp", "-a", hidden+"/archive", hidden+"/backup", s.Repo)
		stored := func() []string { return append(filesBelow(t, s.Repo+"/archive"), filesBelow(t, dumps)...) }
		before := stored()
		s2.MustPghactl("switchover", "--force")
		patchBackup(s2, map[string]any{"pgbackrest": map[string]any{"global": map[string]any{"process-max": 2}}})
		leader := s2.WaitStable()
		segment := s2.CompleteSegment(leader)
		s2.WaitProblem(leader, "may not be mounted")
		s2.WaitCode(former, "backup_repository_not_shared", true)
		s2.WaitCode(leader, "archiving_failed", true)
		checkRefused(s2, "may not be mounted", "backup", "list")
		checkRefused(s2, "may not be mounted", "backup", "now")
		checkRefused(s2, "may not be mounted", "backup", "now", "--logical")
		pghactl(s2, "list")
		if after := stored(); !slices.Equal(before, after) {
			s2.Errorf("the files under the mount points changed from %v to %v", before, after)
		}
		moveEntries(s2, s.Repo, pgtest.Dir(t))
		moveEntries(s2, hidden, s.Repo)

		s2.ArchiveNow(leader)
		s2.WaitArchived(segment)
		if w := overview(s2).Repos[0].Window; len(w.Gaps) > 0 || !w.Includes(first.Name) {
			s2.Errorf("got the window %+v", w)
		}
	})
	s.Step("emptied directories start again on request", func(s2 *harness.Scenario) {
		moveEntries(s2, s.Repo, hidden)
		pghactl(s2, "backup", "adopt", "--force")
		s2.CompleteSegment(s2.WaitStable())
		s2.WaitBackups(1)
		waitDumps(s2, dumpapi.Complete) // the failed one is repeated
	})
}

func TestBackup_RetentionIsATimeAndFreesFullRepository(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir := pgtest.Dir(t)
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=256m,mode=0777"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	s := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary()}, map[string]any{"to": dir})
	m := s.WaitStable()
	s.WaitBackups(1)
	s.MustPghactl("backup", "now")
	s.MustPghactl("backup", "now")
	if got := overview(s.Scenario).Repos[0].Backups; len(got) != 3 {
		t.Fatalf("two requests left the backups %+v", got)
	}

	if err := os.WriteFile(dir+"/filler", make([]byte, 256<<20), 0o600); err == nil {
		t.Fatal("the repository is not full")
	}
	segment := s.CompleteSegment(m)
	s.WaitProblem(m, "No space left")
	s.MustPghactl("edit-config", "--force", "-s", "pgha.backup.pgbackrest.global.repo1-retention-full=1",
		"-s", "pgha.backup.pgbackrest.global.repo1-retention-full-type=count")
	s.WaitOverview("one backup", func(o backupclient.Overview) bool { return len(o.Repos[0].Backups) == 1 })
	s.ArchiveNow(m)
	s.WaitArchived(segment)
	s.WaitCode(m, "backup_repository_unusable", false)
}

func TestBackup_OrdinaryRoleCannotHoldLock(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	const admitted = `SELECT string_agg(rolname, ' ' ORDER BY rolname) FROM pg_roles
		WHERE oid >= 16384 AND has_database_privilege(oid, 'postgres', 'CONNECT')`
	if got := s.SQL(s.WaitStable(), admitted); got != "admin pgha_pooler replicator" {
		t.Errorf("the database postgres admits the roles %s", got)
	}
}

func TestBackup_RestoreRevivesNoFormerToken(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{})
	const former = "pgha1-AAAAAAAAAAAAAAAAAAAAAAAAAA-000000"
	primary := s.WaitStable()
	setPassword := func(secret string) {
		s.SQL(primary, fmt.Sprintf("ALTER ROLE admin PASSWORD '%s'", profile.Password(secret, "admin")))
	}
	setPassword(former)
	s.SQL(primary, "INSERT INTO orders VALUES (1)")
	target := serverTime(s.Scenario, primary)
	setPassword(s.Secret) // as a rotation does
	for _, m := range s.Members {
		s.Must(m.WritePrivate(m.SecretFile()+pki.FormerSuffix, []byte(former+"\n")))
	}

	const query = "SELECT rolpassword FROM pg_authid WHERE rolname = 'admin'"
	restored := s.Standby()
	restore(s.Scenario, "--to-time", target, "--member", restored.Name)
	revived := s.SQL(restored, query)
	if !postgres.PasswordMatches(revived, profile.Password(former, "admin")) {
		t.Fatal("the restored data lacks the former password")
	}
	restore(s.Scenario, "accept")
	waitValue(s.Scenario, restored, strings.Replace(query, "rolpassword", "(rolpassword = '"+revived+"')::text", 1), "false")
	if !postgres.PasswordMatches(s.SQL(restored, query), profile.Password(s.Secret, "admin")) {
		t.Error("admin does not have the password of the current token")
	}
}
