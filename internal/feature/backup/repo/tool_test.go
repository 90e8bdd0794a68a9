package repo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup/repo/walgtest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// fixture is a running server that archives through a tool.
type fixture struct {
	Tool
	server *pgtest.Server
	local  Local

	archiveCommand string
}

func newFixture(t *testing.T, section any) *fixture {
	t.Helper()
	settings, err := config.ParseBackup("pgha.backup", section)
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(pgtest.Dir(t), "it's 100%") // the commands must quote it
	f := &fixture{archiveCommand: settings.ArchiveCommand(dir, "main")}
	f.server = pgtest.Start(t, "archive_mode=on", "archive_command="+f.archiveCommand)
	f.local = Local{
		Scope: "main", Dir: dir, DataDir: f.server.DataDir,
		Runner: proc.Runner{Credential: pgtest.Credential(t), Log: zap.NewNop()},
		ClientEnv: func(context.Context) ([]string, error) {
			return []string{"PGHOST=127.0.0.1", "PGPORT=" + strconv.Itoa(f.server.Port), "PGUSER=postgres", "PGDATABASE=postgres"}, nil
		},
	}
	f.Tool = New(settings, f.local)
	must(t, f.Prepare())
	// The test may run as root, unlike an agent.
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type()&fs.ModeSymlink == 0 {
			pgtest.Chown(t, path)
		}
		return err
	}))
	return f
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) catalog(t *testing.T) Catalog {
	t.Helper()
	c, err := f.Catalog(t.Context(), "")
	must(t, err)
	return c
}

// replay starts the restored directory, lets it replay the archive and promotes it.
func (f *fixture) replay(t *testing.T, dir string) (dsn string) {
	t.Helper()
	pgtest.Run(t, "touch", filepath.Join(dir, "recovery.signal"))
	port := strconv.Itoa(pgtest.FreePort(t))
	args := []string{"-D", dir, "-p", port, "-k", dir, "-F", "-c", "restore_command=" + f.RestoreCommand(dir)}
	restored := pgtest.Launch(t, filepath.Join(pgtest.BinDir(t), "postgres"), args, os.Environ())
	dsn = "host=127.0.0.1 user=postgres sslmode=disable port=" + port
	pgtest.Wait(t, "recovery ends", func() (bool, string) {
		recovering, _ := pgtest.Query(t.Context(), dsn, "SELECT pg_is_in_recovery()")
		return recovering == "f", restored.Log()
	})
	return dsn
}

// checkRoundTrip takes two backups with a retention of one, and restores the second over a damaged copy.
func (f *fixture) checkRoundTrip(t *testing.T) (backups, restores []Progress) {
	ctx := t.Context()
	if c := f.catalog(t); len(c.Backups) != 0 || !c.Window(0).NeedsBackup() {
		t.Errorf("a new repository has the catalog %+v", c)
	}
	must(t, f.Probe(ctx))
	must(t, f.Init(ctx))
	f.server.SQL(t, "CREATE TABLE t AS SELECT 1 AS n")
	must(t, f.Backup(ctx, BackupOptions{Type: backupapi.Full}))
	must(t, f.Backup(ctx, BackupOptions{
		Type: backupapi.Full, Annotations: map[string]string{"cluster": "one"}, Progress: func(p Progress) { backups = append(backups, p) },
	}))
	if n := len(f.catalog(t).Backups); n != 2 {
		t.Errorf("got %d backups before the expiry, want 2", n)
	}
	must(t, f.ReadBack(ctx, f.catalog(t).Backups[1]))
	must(t, f.Expire(ctx, ""))
	f.server.SQL(t, "INSERT INTO t VALUES (2)")
	must(t, f.Check(ctx))
	c := f.catalog(t)
	s, err := c.Select(Target{}, c.Backups[0].Stop)
	must(t, err)
	system := f.server.SQL(t, "SELECT system_identifier FROM pg_control_system()")
	if b := s.Backup; len(c.Backups) != 1 || b.Annotations["cluster"] != "one" || b.Timeline != 1 || b.Size < 10<<20 ||
		fmt.Sprint(b.SystemID) != system || b.Major < 14 || b.StartLSN >= b.StopLSN || s.EndLSN <= b.StopLSN {
		t.Errorf("got the selection %+v from %+v", s, c)
	}

	for _, o := range []Owner{{ID: "a", Led: []pgstate.Timeline{1}}, {ID: "b", First: 1, Led: []pgstate.Timeline{1}}} {
		must(t, f.SetOwner(ctx, s.Backup, o))
		c, err := f.Backups(ctx, "")
		if err != nil || !maps.Equal(c.Owner().Annotations(), o.Annotations()) || c.Backups[0].Annotations["cluster"] != "one" {
			t.Errorf("after SetOwner(%+v), got the backups %+v; error: %v", o, c.Backups, err)
		}
	}

	dir := pgtest.Dir(t)
	must(t, f.Restore(ctx, RestoreOptions{Backup: s.Backup, Dir: dir}))
	must(t, os.Truncate(filepath.Join(dir, "global", "pg_control"), 0))
	pgtest.Run(t, "touch", filepath.Join(dir, "standby.signal"), filepath.Join(dir, "stray"))
	must(t, f.Restore(ctx, RestoreOptions{
		Backup: s.Backup, Dir: dir, Delta: true, Progress: func(p Progress) { restores = append(restores, p) },
	}))
	for name, want := range map[string]bool{"backup_label": true, "standby.signal": false, "recovery.signal": false, "stray": false} {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != want {
			t.Errorf("%s exists: %t, want %t", name, err == nil, want)
		}
	}
	if auto, _ := os.ReadFile(filepath.Join(dir, "postgresql.auto.conf")); bytes.Contains(auto, []byte("restore_command")) {
		t.Errorf("the tool wrote recovery settings:\n%s", auto)
	}
	must(t, os.Chmod(dir, 0o700))
	dsn := f.replay(t, dir)
	if sum, err := pgtest.Query(ctx, dsn, "SELECT sum(n) FROM t"); sum != "3" {
		t.Errorf("the restored server has the sum %q, want 3; error: %v", sum, err)
	}

	push := strings.NewReplacer("%p", filepath.Join(dir, "pg_wal", "00000002.history"), "%f", "00000002.history", "%%", "%").Replace(f.archiveCommand)
	pgtest.Run(t, "sh", "-c", push)
	if c := f.catalog(t); c.Newest() != 2 || len(c.Histories[2].Ancestors) != 1 || c.Window(0).NeedsBackup() {
		t.Errorf("after a promotion, got the histories %+v and the window %+v", c.Histories, c.Window(0))
	}
	return backups, restores
}

func checkProgress(t *testing.T, what string, reports []Progress) {
	t.Helper()
	if len(reports) < 2 {
		t.Fatalf("%s reported %v", what, reports)
	}
	last := reports[len(reports)-1]
	if middle := reports[len(reports)/2]; last.Done != last.Total || last.Total < 10<<20 ||
		middle.Total < last.Total*9/10 || middle.Total > last.Total*11/10 {
		t.Errorf("%s reported %+v halfway and %+v at the end", what, middle, last)
	}
}

func pgBackRestIn(dir string) map[string]any {
	return map[string]any{"to": dir, "pgbackrest": map[string]any{
		"global": map[string]any{"repo1-retention-full": "1", "compress-type": "lz4"},
	}}
}

func TestPgBackRest_RefusesInheritedConfigurationFile(t *testing.T) {
	t.Setenv("PGBACKREST_CONFIG", "/etc/old.conf")
	tool := New(config.Backup{To: t.TempDir(), PgBackRest: &config.PgBackRest{}}, Local{Dir: t.TempDir()})
	if err := tool.Prepare(); err == nil || !strings.Contains(err.Error(), "/etc/old.conf") {
		t.Errorf("got %v, want an error that names the file", err)
	}
}

// wrapPgBackRest puts a script into PATH that runs the shell text before, and then the installed pgBackRest. calls returns
// the arguments of each run so far.
func wrapPgBackRest(t *testing.T, before string) (calls func() [][]string) {
	t.Helper()
	installed, err := exec.LookPath("pgbackrest")
	must(t, err)
	bin := pgtest.Dir(t)
	script := fmt.Sprintf("#!/bin/sh\necho \"$*\" >>%s/calls\n%s\nexec %s \"$@\"\n", bin, before, installed)
	must(t, pgtest.WriteProgram(filepath.Join(bin, "pgbackrest"), []byte(script)))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	return func() (list [][]string) {
		text, err := os.ReadFile(filepath.Join(bin, "calls"))
		must(t, err)
		// The fixture's directory contains a space.
		for line := range strings.Lines(strings.ReplaceAll(string(text), "it's 100%", "dir")) {
			list = append(list, strings.Fields(line))
		}
		return list
	}
}

// checkDocumented checks that pgBackRest's help lists each command and option. It omits the internal ones.
func checkDocumented(t *testing.T, calls [][]string) {
	t.Helper()
	help := map[string]string{"": pgtest.Run(t, "pgbackrest", "help")}
	option := regexp.MustCompile(`^--(?:no-)?([^=]+)`)
	for _, args := range calls {
		command := args[slices.IndexFunc(args, func(arg string) bool { return !option.MatchString(arg) })]
		if !strings.Contains(help[""], "\n    "+command+" ") {
			t.Errorf("the command %s is not documented", command)
			continue
		}
		if help[command] == "" {
			help[command] = pgtest.Run(t, "pgbackrest", "help", command)
		}
		for _, arg := range args {
			m := option.FindStringSubmatch(arg)
			if m != nil && !strings.Contains(help[command], "\n  --"+strings.Replace(m[1], "1-", "-", 1)+" ") {
				t.Errorf("the option %s of %s is not documented", m[0], command)
			}
		}
	}
}

func TestPgBackRest_RoundTrip(t *testing.T) {
	dir := pgtest.Dir(t)
	f := newFixture(t, pgBackRestIn(dir))
	calls := wrapPgBackRest(t, "")
	backups, restores := f.checkRoundTrip(t)
	must(t, f.Tool.(Upgrader).Upgrade(t.Context()))
	checkDocumented(t, calls())
	if left, _ := filepath.Glob(filepath.Join(dir, "pgha-probe/*/*")); len(left) > 0 {
		t.Errorf("the write test left %q", left)
	}
	checkProgress(t, "the backup", backups)
	checkProgress(t, "the restore", restores)

	for name, change := range map[string]string{
		"without repo-ls":     `case "$*" in *repo-ls*) exit 48 ;; esac`,
		"with another layout": `case "$*" in *repo-ls*) echo {}; exit ;; esac`,
	} {
		t.Run(name, func(t *testing.T) {
			wrapPgBackRest(t, change)
			c, err := f.Catalog(t.Context(), "")
			if !errors.Is(err, ErrUnlistedWAL) || len(c.Backups) != 1 || c.SystemID == 0 || len(c.Segments) != 1 {
				t.Errorf("got %+v and error %v, want the backup, the newest segment and ErrUnlistedWAL", c, err)
			}
		})
	}

	if err := newFixture(t, pgBackRestIn(dir)).Init(t.Context()); !errors.Is(err, ErrOtherSystem) {
		t.Errorf("Init by another database system: %v", err)
	}
	must(t, os.Chmod(dir, 0))
	_, listErr := f.Catalog(t.Context(), "")
	for _, err := range []error{f.Probe(t.Context()), listErr} {
		if err == nil || !strings.Contains(err.Error(), "Permission denied") {
			t.Errorf("got %v for a repository without access, want the tool's message", err)
		}
	}
	must(t, os.Chmod(dir, 0o700))
}

// A line break in the name of a database makes the manifest of a backup invalid.
func TestPgBackRest_UnreadableBackupDoesNotCount(t *testing.T) {
	ctx := t.Context()
	f := newFixture(t, map[string]any{"to": pgtest.Dir(t), "pgbackrest": map[string]any{
		"global": map[string]any{"repo1-retention-full": "2", "compress-type": "none", "repo1-bundle": "y"},
	}})
	const addLineBreak = `UPDATE pg_database SET datname = E'a\nb' WHERE datname = 'new_name'` // in any version
	f.server.SQL(t, "CREATE DATABASE new_name")
	f.server.SQL(t, addLineBreak)
	calls := wrapPgBackRest(t, "")
	must(t, f.Init(ctx))
	const remedy = `ALTER DATABASE U&"a\000Ab" RENAME TO new_name`
	if err := f.Backup(ctx, BackupOptions{Type: backupapi.Full}); err == nil || !strings.Contains(err.Error(), remedy) {
		t.Fatalf("got %v, want a refusal with the remedy", err)
	}
	// The database can also appear after that check.
	backUp := func() (backupapi.Backup, error) {
		t.Helper()
		must(t, f.Tool.(*pgBackRest).runConnected(ctx, proc.Cmd{Args: []string{"backup", "--type=full", "--no-expire-auto"}}))
		all := f.catalog(t).Backups
		return all[len(all)-1], f.ReadBack(ctx, all[len(all)-1])
	}
	if _, err := backUp(); err == nil || len(f.catalog(t).Backups) != 0 {
		t.Fatalf("the only backup is unreadable, but got %v and the catalog %+v", err, f.catalog(t))
	}
	f.server.SQL(t, remedy)
	good, err := backUp()
	must(t, errors.Join(err, f.Expire(ctx, "")))
	f.server.SQL(t, addLineBreak)
	if _, err := backUp(); err == nil || !strings.Contains(err.Error(), "unable to load backup manifest") {
		t.Errorf("got %v, want the tool's message", err)
	}
	var stored []stanzaInfo
	must(t, f.Tool.(*pgBackRest).decode(ctx, &stored, "info"))
	if left := stored[0].Backup; len(left) != 1 || left[0].Label != good.Name || f.catalog(t).Window(0).NeedsBackup() {
		t.Errorf("the repository has %+v, want only %s and its WAL", left, good.Name)
	}
	if err := f.ReadBack(ctx, backupapi.Backup{Name: "20000101-000000F"}); err == nil {
		t.Error("a backup without a manifest was read back")
	}
	checkDocumented(t, calls())
}

// A repository can return wrong data for a while, for example an empty file.
func TestPgBackRest_ReadErrorDeletesNoOlderBackup(t *testing.T) {
	ctx, dir := t.Context(), pgtest.Dir(t)
	f := newFixture(t, map[string]any{"to": dir, "pgbackrest": map[string]any{
		"global": map[string]any{"repo1-retention-full": "1", "compress-type": "none", "repo1-bundle": "y"},
	}})
	must(t, f.Init(ctx))
	for range 2 {
		must(t, f.Backup(ctx, BackupOptions{Type: backupapi.Full}))
	}
	all := f.catalog(t).Backups
	paths, err := filepath.Glob(filepath.Join(dir, "backup", "*", all[0].Name, "backup.manifest*"))
	must(t, err)
	content, err := os.ReadFile(paths[0])
	must(t, errors.Join(err, os.Truncate(paths[0], 0), os.Truncate(paths[1], 0)))
	err = f.Expire(ctx, "")
	if !strings.Contains(errhint.Of(err), "--set="+all[0].Name) || len(f.catalog(t).Backups) != 2 {
		t.Fatalf("got %v and the catalog %+v, want a remedy and both backups", err, f.catalog(t))
	}
	must(t, errors.Join(os.WriteFile(paths[0], content, 0), os.WriteFile(paths[1], content, 0)))
	must(t, f.Tool.(*pgBackRest).markUnreadable(ctx, "", all[1].Name, "yes")) // as after a wrong first read
	must(t, f.Expire(ctx, ""))
	if left := f.catalog(t).Backups; len(left) != 1 || left[0].Name != all[1].Name {
		t.Errorf("the repository has %+v, want only %s", left, all[1].Name)
	}
}

// checkNoPrefetch checks that restore_command writes only the requested segment.
func (f *fixture) checkNoPrefetch(t *testing.T) {
	t.Helper()
	c, dir := f.catalog(t), pgtest.Dir(t)
	fetch := strings.NewReplacer("%f", c.Ranges()[0].First, "%p", filepath.Join(dir, "segment"), "%%", "%")
	// The pipe stays open until the processes in the background have exited too.
	pgtest.Run(t, "sh", "-c", fetch.Replace(f.RestoreCommand(dir))+" | cat")
	prefetched, _ := filepath.Glob(filepath.Join(f.local.Dir, ".wal-g"))
	if files, _ := os.ReadDir(dir); len(files) != 1 || len(prefetched) > 0 {
		t.Errorf("restore_command wrote %v and %v, want one segment", files, prefetched)
	}
}

func TestWALG_RoundTrip(t *testing.T) {
	dir := pgtest.Dir(t)
	t.Setenv("PATH", walgtest.Path(t))
	section := map[string]any{"wal-g": map[string]any{"keep": 1, "env": map[string]any{"WALG_FILE_PREFIX": dir}}}
	f := newFixture(t, section)
	f.checkRoundTrip(t)
	f.checkNoPrefetch(t)
	if err := newFixture(t, section).Init(t.Context()); !errors.Is(err, ErrOtherSystem) {
		t.Errorf("Init by another database system: %v", err)
	}
	if err := f.Restore(t.Context(), RestoreOptions{Dir: f.server.DataDir, Delta: true}); err == nil {
		t.Error("Restore emptied the directory of a running server")
	}
}

func TestTool_NotInstalled(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for _, section := range []any{"/backups", map[string]any{"wal-g": map[string]any{}}} {
		settings, err := config.ParseBackup("pgha.backup", section)
		must(t, err)
		if err := New(settings, Local{Dir: t.TempDir()}).Probe(t.Context()); !errors.Is(err, ErrNotInstalled) {
			t.Errorf("%v: got %v, want ErrNotInstalled", section, err)
		}
	}
}

func TestError_HidesSecrets(t *testing.T) {
	t.Setenv("PGBACKREST_REPO1_S3_KEY", "AKIAEXAMPLE")
	err := program{name: "tool"}.newError("info", 1, "key AKIAEXAMPLE\n  and password hunter22 were rejected", []string{"PGPASSWORD=hunter22"})
	if want := "tool info failed: key <secret> and password <secret> were rejected"; err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
}

func TestPgBackRest_WorkloadIdentityUnlessKeyIsGiven(t *testing.T) {
	include := t.TempDir()
	settings, err := config.ParseBackup("pgha.backup", map[string]any{"to": "s3://b", "pgbackrest": map[string]any{"include": include}})
	must(t, err)
	tool := &pgBackRest{program: program{settings: settings}}
	usesIdentity := func() bool { return bytes.Contains(tool.configuration(), []byte("repo1-s3-key-type=web-id")) }
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", "/token")
	if !usesIdentity() {
		t.Errorf("the workload identity is not used:\n%s", tool.configuration())
	}
	must(t, os.WriteFile(filepath.Join(include, "s3.conf"), []byte("[global]\nrepo1-s3-key=k\n"), 0o600))
	if usesIdentity() {
		t.Error("the workload identity overrides a key")
	}
}

// The archive has a terabyte of WAL. A listing reads only the names.
func TestPgBackRest_ListsLargeArchive(t *testing.T) {
	const segments = 1 << 16
	dir := pgtest.Dir(t)
	f := newFixture(t, pgBackRestIn(dir))
	must(t, f.Init(t.Context()))
	must(t, f.Check(t.Context())) // creates the directory for WAL
	archives, _ := filepath.Glob(filepath.Join(dir, "archive", "main", "*-1"))
	for i := range uint64(segments) {
		name := wal.FileName(1, (256+i)*defaultSegmentSize, defaultSegmentSize)
		must(t, os.MkdirAll(filepath.Join(archives[0], name[:16]), 0o755))
		must(t, os.WriteFile(filepath.Join(archives[0], name[:16], name+"-"+strings.Repeat("0", 40)+".zst"), nil, 0o644))
	}
	start := time.Now()
	c := f.catalog(t)
	t.Logf("listed %d segments in %s", len(c.Segments), time.Since(start))
	if r := c.Ranges(); len(r) == 0 || r[len(r)-1].To-r[len(r)-1].From != segments*defaultSegmentSize {
		t.Errorf("got the ranges %v", r)
	}
}
