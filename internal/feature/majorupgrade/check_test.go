package majorupgrade

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres"
)

// expectFinding checks that there is exactly one finding, which contains want, or none if want is empty. A finding has
// the form "block: MESSAGE: REMEDY" or "warn: MESSAGE: REMEDY".
func expectFinding(t *testing.T, name string, found findings, want string) {
	t.Helper()
	var lines []string
	for _, f := range found {
		lines = append(lines, map[bool]string{true: "block: ", false: "warn: "}[f.Severity == problem.Critical]+f.Summary+": "+f.Remedy)
	}
	level, text, _ := strings.Cut(want, " ")
	got := strings.Join(lines, "\n")
	if len(lines) != min(len(want), 1) || !strings.HasPrefix(got, level) || !strings.Contains(got, text) {
		t.Errorf("%s: got %q, want %q", name, lines, want)
	}
}

func TestCheckVersions_OnlyNewer(t *testing.T) {
	for to, valid := range map[int]bool{0: false, 15: false, 16: false, 17: true, 19: true} {
		if err := checkVersions(16, to); (err == nil) != valid {
			t.Errorf("from 16 to %d: got %v", to, err)
		}
	}
}

func TestCheckPrimary_Findings(t *testing.T) {
	const pgBackRest = "pgbackrest --stanza=main archive-push %p"
	archiving := func(command string) catalog { return catalog{archives: true, archiveCommand: command} }
	for name, tc := range map[string]struct {
		have    catalog
		managed bool
		want    string
	}{
		"prepared transaction":      {have: catalog{prepared: []string{"tx1"}}, want: "block: tx1"},
		"slots of members":          {have: catalog{slots: []string{"b"}}},
		"other slots":               {have: catalog{slots: []string{"b", "cdc"}}, want: "warn: slots: cdc:"},
		"archiving is off":          {have: catalog{archiveCommand: "cp %p /wal/%f", staleWAL: true}},
		"archiving is stalled":      {have: catalog{archives: true, archiveCommand: "true", staleWAL: true}, want: "block: waiting"},
		"pgha.backup":               {have: archiving(pgBackRest), managed: true},
		"own pgBackRest command":    {have: archiving(pgBackRest), want: "warn: stanza-upgrade"},
		"one archive per version":   {have: archiving("cp %p /wal/$(cat PG_VERSION)/%f")},
		"WAL is discarded":          {have: archiving(" /bin/true ")},
		"one archive for both":      {have: archiving("cp %p /wal/%f"), want: "block: archive of the old one"},
		"true is only a part":       {have: archiving("true && cp %p /wal/%f"), want: "block: archive of the old one"},
		"pgha.backup with WAL-G":    {have: archiving("wal-g wal-push %p"), managed: true, want: "block: archive of the old one"},
		"an archive_library is set": {have: archiving("basic_archive"), want: "block: archive of the old one"},
	} {
		var found findings
		found.checkPrimary(tc.have, []string{"b"}, tc.managed)
		expectFinding(t, name, found, tc.want)
	}
}

func TestCheckLayout_Refusals(t *testing.T) {
	link := func(t *testing.T, target, path string) {
		t.Helper()
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.Symlink(target, path))
	}
	tablespace := func(t *testing.T, o *postgres.Options, versions ...string) {
		t.Helper()
		for _, version := range versions {
			write(t, filepath.Join(o.DataDir+"-space", version, "1"), "")
		}
		link(t, o.DataDir+"-space", filepath.Join(o.DataDir, "pg_tblspc", "16400"))
	}
	for name, tc := range map[string]struct {
		change func(o *postgres.Options, bin string)
		want   string
	}{
		"a tablespace": {func(o *postgres.Options, _ string) { tablespace(t, o, "PG_15_1") }, ""},
		"a tablespace with data of the new version": {
			func(o *postgres.Options, _ string) { tablespace(t, o, "PG_15_1", "PG_18_1") }, "block: PG_18_1",
		},
		"a missing program": {
			func(_ *postgres.Options, bin string) { must(t, os.Remove(filepath.Join(bin, "pg_rewind"))) }, "block: pg_rewind",
		},
		"a program of the old version": {
			func(o *postgres.Options, _ string) { o.BinNames = map[string]string{"postgres": "/pg15/postgres"} }, "block: bin_name",
		},
		"saved WAL": {
			func(o *postgres.Options, _ string) {
				write(t, filepath.Join(o.StateDir, "unarchived_wal", "7", "000000010000000000000003"), "")
			},
			"block: not archived yet",
		},
		"another superuser":   {func(o *postgres.Options, _ string) { o.Superuser.Username = "admin" }, "block: connect as"},
		"another file system": {func(o *postgres.Options, _ string) { o.StateDir = "/proc" }, "block: different file systems"},
		"a configuration that the old package owns": {
			func(o *postgres.Options, _ string) { o.ConfigDir = "/etc/postgresql/15/main" }, "warn: apt purge postgresql-15",
		},
		"a relative pg_wal": {
			func(o *postgres.Options, _ string) {
				must(t, os.Mkdir(o.DataDir+"-wal", 0o700))
				link(t, "../data-wal", filepath.Join(o.DataDir, "pg_wal"))
			},
			"block: relative",
		},
		"a long socket path": {
			func(o *postgres.Options, _ string) {
				o.StateDir = filepath.Join(o.StateDir, strings.Repeat("x", 80))
				must(t, os.Mkdir(o.StateDir, 0o700))
			},
			"block: socket path",
		},
	} {
		root := t.TempDir()
		o, bin := postgres.Options{DataDir: filepath.Join(root, "data"), StateDir: root}, filepath.Join(root, "bin")
		o.Superuser.Username = "postgres"
		write(t, filepath.Join(o.DataDir, "PG_VERSION"), "15\n")
		for _, program := range []string{
			"postgres", "initdb", "pg_ctl", "pg_upgrade", "pg_basebackup", "pg_rewind", "vacuumdb", "pg_dump", "pg_dumpall", "pg_restore", "psql",
		} {
			write(t, filepath.Join(bin, program), "")
		}
		tc.change(&o, bin)
		pg, err := postgres.New(o, zap.NewNop())
		must(t, err)
		w := NewLocal(pg, zap.NewNop()).workspace(trialDir)
		expectFinding(t, name, w.checkLayout(plan{From: programs{Major: 15}, To: programs{18, bin}}, catalog{installUser: "postgres"}), tc.want)
	}
}

func TestBlockOnStart_NamesRemovedParameter(t *testing.T) {
	for text, want := range map[string]string{
		`LOG: unrecognized configuration parameter "old_snapshot_threshold" in file`: "block: old_snapshot_threshold=null",
		`FATAL: could not access file "pg_cron"`:                                     "block: pg_cron",
	} {
		var found findings
		found.blockOnStart(errors.New(text), 17)
		expectFinding(t, text, found, want)
	}
}

// The operation continues if the limited list has no blocking finding.
func TestLimit_DropsWarningsFirst(t *testing.T) {
	var found findings
	for i := range 1000 {
		found.warn("", "%s", strings.Repeat(strconv.Itoa(i), 200))
	}
	found.block("", "%s", strings.Repeat("x", 1<<20))
	got := limit(slices.Clone(found))
	if !(Result{Findings: got}).Blocked() || got[0].Severity != problem.Critical || len(got) == len(found) {
		t.Errorf("%d of %d findings remain, and the first does not block", len(got), len(found))
	}
}

func TestCheckMissing_BlocksOnlyDeclaredUpgrade(t *testing.T) {
	for _, declared := range []bool{false, true} {
		var found findings
		if found.checkMissing([]string{"b"}, declared); len(found) != 1 || found.blocked() != declared {
			t.Errorf("declared %t: got %+v", declared, found)
		}
	}
}

func TestCheckRestoreCommand_RefusesOldArchive(t *testing.T) {
	for command, want := range map[string]bool{
		"":                                 false,
		"/bin/false":                       false,
		"cp /wal/%f %p":                    true,
		"cp /wal/$(cat PG_VERSION)/%f %p":  false,
		"pgbackrest archive-get %f \"%p\"": false,
	} {
		var found findings
		if found.checkRestoreCommand(command); found.blocked() != want {
			t.Errorf("%q: got %+v", command, found)
		}
	}
}

func TestMethod_ValidateRefusesOtherOptions(t *testing.T) {
	for method, valid := range map[Method]bool{"": true, Link: true, Clone: true, "swap": false, "check": false} {
		if err := method.Validate(); (err == nil) != valid {
			t.Errorf("%q: got %v", method, err)
		}
	}
}

// Whether the first directory can clone depends on the machine. TestMajorUpgrade_CloneNeedsReflinks has both cases.
func TestCheckClone_ChecksAllDirectoriesAndLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	var found findings
	found.checkClone([]string{dir, filepath.Join(dir, "missing")})
	if entries, err := os.ReadDir(dir); !found.blocked() || err != nil || len(entries) > 0 {
		t.Errorf("findings %+v, files %v, error %v", found, entries, err)
	}
}
