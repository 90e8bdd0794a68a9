package proc

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// fakeServer creates a program in dir that prints a version.
func fakeServer(t *testing.T, dir, name, version string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	script := "#!/bin/sh\necho 'postgres (PostgreSQL) " + version + "'\n"
	if err := pgtest.WriteProgram(filepath.Join(dir, name), []byte(script)); err != nil {
		t.Fatal(err)
	}
}

func TestSearch_FindsProgramsWithoutBinDir(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	at := func(elem ...string) string { return filepath.Join(append([]string{root}, elem...)...) }
	fakeServer(t, at("path15"), "postgres", "15.3 (Debian)")
	fakeServer(t, at("one", "16", "bin"), "postgres", "16.1")
	fakeServer(t, at("two", "15", "bin"), "postgres", "15.3")
	fakeServer(t, at("two", "17", "bin"), "postgres", "17beta1")
	fakeServer(t, at("own"), "pg_server", "14.9")
	fakeServer(t, at("broken"), "postgres", "")
	if err := pgtest.WriteProgram(at("broken", "postgres"),
		[]byte("#!/bin/sh\necho libicu.so.72: cannot open >&2; exit 127\n")); err != nil {
		t.Fatal(err)
	}
	for _, version := range []string{"15", "16", "17", "13"} {
		if err := os.MkdirAll(at("data"+version), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(at("data"+version, "PG_VERSION"), []byte(version+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	one, two, none := at("one", "*", "bin"), at("two", "*", "bin"), at("none", "*")
	for _, c := range []struct {
		name, data, server, path, places string
		dir                              string
		major                            int
		err                              string
	}{
		{name: "in PATH", path: "/nowhere:" + at("path15"), places: two, dir: at("path15"), major: 15},
		{
			name: "in PATH under a custom name", server: "pg_server", path: at("path15") + ":" + at("own"), places: one,
			dir: at("own"), major: 14,
		},
		{
			name: "version in PATH does not match the data", data: "data17", path: at("path15"), places: two,
			dir: at("two", "17", "bin"), major: 17,
		},
		{name: "single installed version", path: "relative:", places: one, dir: at("one", "16", "bin"), major: 16},
		{name: "version that matches the data", data: "data15", places: two, dir: at("two", "15", "bin"), major: 15},
		{name: "several", places: two, err: "set postgresql.bin_dir to choose one"},
		{
			name: "required version not installed", data: "data13", places: two,
			err: "requires PostgreSQL 13, but only other versions are installed",
		},
		{name: "a library is missing", path: at("broken"), places: none, err: "libicu.so.72: cannot open"},
		{name: "none", path: "/nowhere", places: none, err: "could not find postgres in PATH (/nowhere)"},
	} {
		if c.server == "" {
			c.server = "postgres"
		}
		dir, major, err := Search{
			DataDir: at(c.data), Server: c.server, Path: c.path, Globs: []string{c.places},
		}.Find(t.Context())
		if dir != c.dir || major != c.major || (err == nil) != (c.err == "") ||
			err != nil && !strings.Contains(err.Error(), c.err) {
			t.Errorf("%s: got %q, %d, %v; want %q, %d, %q", c.name, dir, major, err, c.dir, c.major, c.err)
		}
	}
}

func TestMajorVersionAs_HidesEnvironmentFromOtherUser(t *testing.T) {
	pgtest.NeedSystem(t)
	dir := pgtest.Dir(t)
	fakeServer(t, dir, "postgres", "'${SECRET_OF_ROOT:-15}'")
	t.Setenv("SECRET_OF_ROOT", "99")
	if major, err := MajorVersionAs(t.Context(), pgtest.Credential(t), filepath.Join(dir, "postgres")); major != 15 {
		t.Errorf("version %d, error %v; 99 is the value of the variable", major, err)
	}
}
