package logging

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
)

// logrotate renames the file and sends SIGHUP.
func TestSync_ReopensRotatedFile(t *testing.T) {
	dir := t.TempDir()
	c := config.Log{Dir: dir, Mode: 0o604}
	if err := CreateFile(c); err != nil {
		t.Fatal(err)
	}
	log := New(c)
	path := filepath.Join(dir, "patroni.log")
	log.Info("before")
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	if err := log.Sync(); err != nil {
		t.Fatal(err)
	}
	log.Info("after")
	if text, err := os.ReadFile(path); err != nil || !strings.Contains(string(text), "after") ||
		strings.Contains(string(text), "before") {
		t.Errorf("got %q, %v", text, err)
	}
	for _, name := range []string{path, path + ".1"} {
		if st, err := os.Stat(name); err != nil || st.Mode() != os.FileMode(c.Mode) {
			t.Errorf("%s: %v, %v, want permissions %o", name, st, err, c.Mode)
		}
	}
}

func TestReload_AppliesToDerivedLoggers(t *testing.T) {
	first, second := t.TempDir(), filepath.Join(t.TempDir(), "new")
	log := New(config.Log{Dir: first, Level: "info", Format: "%(levelname)s %(message)s"})
	part := log.Named("etcd").With(zap.Int("n", 1)) // components derive their loggers at startup
	part.Debug("no")
	part.Info("one")
	next := config.Log{
		Dir: second, Level: "debug", Type: "json", Format: "message: m",
		StaticFields: map[string]string{"app": "db"},
	}
	if err := log.Reload(next); err != nil {
		t.Fatal(err)
	}
	part.Debug("two")
	next.Dir, next.Format = filepath.Join(second, "patroni.log", "below a file"), "message"
	if err := log.Reload(next); err == nil {
		t.Error("no error for an invalid directory")
	}
	part.Debug("three")
	if err := log.Sync(); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{
		first:  `INFO etcd: one {"n": 1}` + "\n",
		second: `{"m":"two","app":"db","logger":"etcd","n":1}` + "\n" + `{"message":"three","app":"db","logger":"etcd","n":1}` + "\n",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, "patroni.log")); string(got) != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
}
