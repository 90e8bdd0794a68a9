//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/feature/backup/repo/walgtest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
	"github.com/pgha/pgha/test/seaweedfs"
)

// PostgreSQL archives a timeline's history file only at the promotion, and no restore along that timeline works without it.
func TestBackup_RepositoryNewerThanTimeline(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{BackupWorker: true})
	s.MustPghactl("switchover", "--force")
	s.WaitStable()
	s.MustPghactl("edit-config", "--force", "-s", "pgha.backup="+pgtest.Dir(t))
	s.MustPghactl("restart", "--pending", "--force")
	s.WaitBackups(1)
	s.MustPghactl("backup", "verify")

	// The file is now marked as archived, but another repository lacks it too.
	dir := pgtest.Dir(t)
	s.MustPghactl("edit-config", "--force", "-s", "pgha.backup.to="+dir)
	s.WaitOverview("a backup in the second repository", func(backupclient.Overview) bool {
		_, err := os.Stat(filepath.Join(dir, "backup", s.Options.Scope, "latest"))
		return err == nil
	})
	waitRestorable(s)
	restore(s, "--to-latest")
}

func TestBackup_AddedToRunningCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir, bin := pgtest.Dir(t), pgtest.Dir(t)
	s := harness.New(t, cluster.Options{
		Names: harness.OnlyPrimary(), PostgresBin: pgtest.Installed(t), BackupWorker: true,
		Env: func(string) []string { return []string{"PATH=" + bin} },
	})
	m := s.Members[0]
	enable := []string{"edit-config", "--force", "-s", "pgha.backup=" + dir}
	s.Step("a missing tool changes nothing", func(s *harness.Scenario) {
		out, err := s.Pghactl(enable...)
		if stored, _ := s.Get(s.Ctx, "config"); err == nil || !strings.Contains(out, "not installed on a") || strings.Contains(stored, dir) {
			s.Errorf("got %v, %s and the configuration %s", err, out, stored)
		}
	})
	s.Step("the first backup follows the restart", func(s *harness.Scenario) {
		s.Patch(map[string]any{"pgha": map[string]any{"backup": dir}})
		s.WaitProblem(m, "pgbackrest is not installed")
		installed, err := exec.LookPath("pgbackrest")
		s.Must(err)
		s.Must(os.Symlink(installed, filepath.Join(bin, "pgbackrest")))
		s.WaitProblem(m, "pghactl restart --pending")
		s.MustPghactl("restart", s.Options.Scope, "--pending", "--force")
		s.WaitBackups(1)
	})
	s.Step("a gap is shown and closed by a full backup", func(s *harness.Scenario) {
		s.ArchiveNow(m)
		lost := s.ArchiveNow(m)
		s.ArchiveNow(m)
		files, _ := filepath.Glob(filepath.Join(dir, "archive/*/*/*", lost+"-*"))
		s.Must(os.Remove(files[0]))
		r := s.WaitBackups(2).Repos[0]
		if gaps := r.Window.Gaps; len(gaps) != 1 || gaps[0].FirstMissing != lost || gaps[0].Open || r.Backups[1].Type != backupapi.Full {
			s.Errorf("want a closed gap at %s, got %+v", lost, r)
		}
		s.Log("\n" + s.MustPghactl("backup", "list"))
	})
	s.Step("a changed schedule applies", func(s *harness.Scenario) {
		s.Patch(map[string]any{"pgha": map[string]any{"backup": map[string]any{"pgbackrest": map[string]any{"repos": []any{
			map[string]any{"name": "repo1", "volume": map[string]any{"path": dir}, "schedules": map[string]any{"incremental": "* * * * *"}},
		}}}}})
		s.WaitOverview("an incremental backup", func(o backupclient.Overview) bool {
			return slices.ContainsFunc(o.Repos[0].Backups, func(b backupapi.Backup) bool { return b.Type == backupapi.Incremental })
		})
	})
}

func TestBackup_WALG(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir, path := pgtest.Dir(t), "PATH="+walgtest.Path(t)
	s := harness.New(t, harness.WithBackup(cluster.Options{
		Names: harness.OnlyPrimary(), Env: func(string) []string { return []string{path} },
	}, map[string]any{"wal-g": map[string]any{"interval": "6h", "keep": 1, "env": map[string]any{"WALG_FILE_PREFIX": dir}}}))
	first := s.WaitBackups(1).Repos[0].Backups[0]
	s.Log(s.MustPghactl("backup", "now"))
	if r := overview(s).Repos[0]; len(r.Backups) != 1 || r.Backups[0].Name == first.Name || r.Window.NeedsBackup() {
		t.Errorf("want only the second backup, got %+v", r)
	}
	m := s.Members[0]
	s.SQL(m, "CREATE TABLE t AS SELECT 1 AS n")
	s.ArchiveNow(m)
	s.Log(s.MustPghactl("backup", "verify"))

	t.Log("a new cluster is restored from the repository, and does not write to it")
	r := harness.New(t, restoredFrom(cluster.Options{DCS: s.Options.DCS, Env: s.Options.Env}, map[string]any{}))
	r.Must(r.StartAll())
	restored := r.WaitStable()
	if got := r.SQL(restored, "SELECT n FROM t"); got != "1" {
		t.Errorf("the restored table has %q, want 1", got)
	}
	r.WaitOutput("belongs to another cluster", "list")
	r.WaitSetting(restored, "archive_command", "")
}

// An encrypted backup in a real S3 server, with secrets from a file, can be restored by pgBackRest alone.
func TestBackup_SeaweedFS(t *testing.T) {
	t.Parallel()
	weed := os.Getenv("PGHA_WEED")
	if weed == "" {
		t.Fatal("PGHA_WEED is not set: run make backups, or set it to the output of tools/seaweedfs.sh")
	}
	s3 := seaweedfs.Start(t, seaweedfs.Options{Program: weed, IP: "127.0.0.1", Key: s3Key, Secret: s3Secret, Bucket: "backups"})
	const passphrase = "test-passphrase-77c2"
	include := pgtest.Dir(t)
	secrets := "[global]\nrepo1-s3-key=" + s3Key + "\nrepo1-s3-key-secret=" + s3Secret + "\nrepo1-cipher-pass=" + passphrase + "\n"
	if err := os.WriteFile(include+"/secrets.conf", []byte(secrets), 0o644); err != nil {
		t.Fatal(err)
	}
	s := harness.New(t, harness.WithBackup(cluster.Options{Names: harness.OnlyPrimary()}, map[string]any{
		"to": fmt.Sprint("s3://backups/main?endpoint=localhost:", s3.TLSPort),
		"pgbackrest": map[string]any{"include": include, "global": map[string]any{
			"repo1-storage-ca-file": s3.Certificate, "repo1-cipher-type": "aes-256-cbc", "compress-type": "lz4",
		}},
	}))
	m := s.Members[0]
	s.WaitBackups(1)
	s.SQL(m, "CREATE TABLE t AS SELECT generate_series(1, 1000) AS n")
	s.Log(s.MustPghactl("backup", "now", "--type", "differential"))
	s.SQL(m, "INSERT INTO t VALUES (0)")
	s.ArchiveNow(m)
	checkNoSecret(s, s3Key, s3Secret, passphrase)

	dir, port := pgtest.Dir(t), fmt.Sprint(pgtest.FreePort(t))
	s.Must(os.Chmod(dir, 0o700))
	pgbackrest(s, m, "restore", "--pg1-path="+dir, "--archive-mode=off")
	hba := filepath.Join(include, "hba")
	s.Must(os.WriteFile(hba, []byte("local all all trust\n"), 0o644))
	restored := pgtest.Launch(t, filepath.Join(harness.PostgresBin, "postgres"),
		[]string{"-D", dir, "-p", port, "-k", dir, "-h", "", "-c", "hba_file=" + hba}, os.Environ())
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "all rows in the restored server", func(ctx context.Context) (bool, string) {
		rows, _ := pgtest.Query(ctx, "user=postgres port="+port+" host="+dir, "SELECT count(*) FROM t WHERE NOT pg_is_in_recovery()")
		return rows == "1001", restored.Log()
	}))
}
