//go:build integration && backups

package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// moveEntries moves the content of a directory, as mounting or unmounting it would.
func (s *scenario) moveEntries(from, to string) {
	s.Helper()
	entries, err := os.ReadDir(from)
	s.must(err)
	for _, e := range entries {
		s.must(os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
	}
}

func TestBackup_EmptyDirectoryIsNoNewRepository(t *testing.T) {
	t.Parallel()
	dumps := pgtest.Dir(t)
	s := newBackupScenario(t, cluster.Options{}, map[string]any{"logical": map[string]any{"to": dumps}})
	first := s.waitBackups(1).Repos[0].Backups[0]
	s.waitDumps(dump.Complete)
	former := s.waitStable()
	s.waitOutput("last_full", "store", "get", "pgha/backup")
	hidden, hiddenDumps := pgtest.Dir(t), pgtest.Dir(t)
	s.step("nothing is stored until the storage is mounted", func(s2 *scenario) {
		s2.moveEntries(s.repo, hidden)
		s2.moveEntries(dumps, hiddenDumps)
		// A stanza from before the storage was first mounted lies under the mount point.
		pgtest.Run(t, "cp", "-a", hidden+"/archive", hidden+"/backup", s.repo)
		stored := func() []string { return append(filesBelow(t, s.repo+"/archive"), filesBelow(t, dumps)...) }
		before := stored()
		s2.mustPghactl("switchover", "--force")
		s2.patchBackup(map[string]any{"pgbackrest": map[string]any{"global": map[string]any{"process-max": 2}}})
		leader := s2.waitStable()
		segment := s2.completeSegment(leader)
		s2.waitProblem(leader, "may not be mounted")
		s2.waitCode(former, "backup_repository_not_shared", true)
		s2.waitCode(leader, "archiving_failed", true)
		s2.checkRefused("may not be mounted", "backup", "list")
		s2.checkRefused("may not be mounted", "backup", "now")
		s2.checkRefused("may not be mounted", "backup", "now", "--logical")
		s2.pghactl("list")
		if after := stored(); !slices.Equal(before, after) {
			s2.Errorf("the files under the mount points changed from %v to %v", before, after)
		}
		s2.moveEntries(s.repo, pgtest.Dir(t))
		s2.moveEntries(hidden, s.repo)

		s2.archiveNow(leader)
		s2.waitArchived(segment)
		if w := s2.overview().Repos[0].Window; len(w.Gaps) > 0 || !w.Includes(first.Name) {
			s2.Errorf("got the window %+v", w)
		}
	})
	s.step("emptied directories start again on request", func(s2 *scenario) {
		s2.moveEntries(s.repo, hidden)
		s2.pghactl("backup", "adopt", "--force")
		s2.completeSegment(s2.waitStable())
		s2.waitBackups(1)
		s2.waitDumps(dump.Complete) // the failed one is repeated
	})
}

func TestBackup_RetentionIsATimeAndFreesFullRepository(t *testing.T) {
	t.Parallel()
	dir := pgtest.Dir(t)
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=256m,mode=0777"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	s := newBackupScenario(t, cluster.Options{Names: onlyPrimary()}, map[string]any{"to": dir})
	m := s.waitStable()
	s.waitBackups(1)
	s.mustPghactl("backup", "now")
	s.mustPghactl("backup", "now")
	if got := s.overview().Repos[0].Backups; len(got) != 3 {
		t.Fatalf("two requests left the backups %+v", got)
	}

	if err := os.WriteFile(dir+"/filler", make([]byte, 256<<20), 0o600); err == nil {
		t.Fatal("the repository is not full")
	}
	segment := s.completeSegment(m)
	s.waitProblem(m, "No space left")
	s.mustPghactl("edit-config", "--force", "-s", "pgha.backup.pgbackrest.global.repo1-retention-full=1",
		"-s", "pgha.backup.pgbackrest.global.repo1-retention-full-type=count")
	s.waitOverview("one backup", func(o backup.Overview) bool { return len(o.Repos[0].Backups) == 1 })
	s.archiveNow(m)
	s.waitArchived(segment)
	s.waitCode(m, "backup_repository_unusable", false)
}

func TestBackup_OrdinaryRoleCannotHoldLock(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	const admitted = `SELECT string_agg(rolname, ' ' ORDER BY rolname) FROM pg_roles
		WHERE oid >= 16384 AND has_database_privilege(oid, 'postgres', 'CONNECT')`
	if got := s.sql(s.waitStable(), admitted); got != "admin pgha_pooler replicator" {
		t.Errorf("the database postgres admits the roles %s", got)
	}
}

func TestBackup_RestoreRevivesNoFormerToken(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{})
	const former = "pgha1-AAAAAAAAAAAAAAAAAAAAAAAAAA-000000"
	primary := s.waitStable()
	setPassword := func(secret string) {
		s.sql(primary, fmt.Sprintf("ALTER ROLE admin PASSWORD '%s'", tokenrotation.Password(secret, "admin")))
	}
	setPassword(former)
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	target := s.serverTime(primary)
	setPassword(s.Secret) // as a rotation does
	for _, m := range s.Members {
		s.must(m.WritePrivate(m.SecretFile()+pki.FormerSuffix, []byte(former+"\n")))
	}

	const query = "SELECT rolpassword FROM pg_authid WHERE rolname = 'admin'"
	restored := s.standby()
	s.restore("--to-time", target, "--member", restored.Name)
	revived := s.sql(restored, query)
	if !postgres.PasswordMatches(revived, tokenrotation.Password(former, "admin")) {
		t.Fatal("the restored data lacks the former password")
	}
	s.restore("accept")
	s.waitValue(restored, strings.Replace(query, "rolpassword", "(rolpassword = '"+revived+"')::text", 1), "false")
	if !postgres.PasswordMatches(s.sql(restored, query), tokenrotation.Password(s.Secret, "admin")) {
		t.Error("admin does not have the password of the current token")
	}
}
