package setup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The test runs as root, as init does.
func TestFileChanges_RefusesDirectoryOfAnotherUser(t *testing.T) {
	o, dir := defaults(), t.TempDir()
	o.Config = filepath.Join(dir, "pgha.yml")
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	link := file{path: filepath.Join(dir, "pooler", "tls.pem")}
	if err := errors.Join(file{path: o.Config}.checkDirectory(), link.checkDirectory(),
		os.Symlink(t.TempDir(), filepath.Dir(link.path))); err != nil {
		t.Fatal(err)
	}
	if link.checkDirectory() == nil {
		t.Error("a link was accepted")
	}
	pgtest.Chown(t, dir)
	if _, err := p.fileChanges(false); err == nil || !strings.Contains(err.Error(), "other users than root can change") {
		t.Errorf("with a directory of postgres: %v", err)
	}
}
