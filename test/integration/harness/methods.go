//go:build integration

package harness

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// BackupFixture holds a base backup and the WAL archive of a stopped server. The archive contains the restore point
// "here" between two inserts.
type BackupFixture struct{ Dir, Backup, Archive string }

// Script writes a bootstrap or replica creation script and returns its path. The script appends its arguments to a
// file, and sets $datadir and $connstring from them before it runs text.
func (b BackupFixture) Script(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(b.Dir, name)
	text = "#!/bin/sh\nset -e\nPATH=" + PostgresBin + ":$PATH\necho \"$@\" >>" + path + ".args\n" +
		"for a; do case $a in --datadir=*) datadir=${a#*=};; --connstring=*) connstring=${a#*=};; esac; done\n" + text + "\n"
	if err := pgtest.WriteProgram(path, []byte(text)); err != nil {
		t.Fatal(err)
	}
	return path
}

// CheckArgs checks that the named script was called with the given arguments.
func (b BackupFixture) CheckArgs(s *Scenario, name string, want ...string) {
	s.Helper()
	args, err := os.ReadFile(filepath.Join(b.Dir, name+".args"))
	for _, arg := range want {
		if !strings.Contains(string(args), arg) {
			s.Errorf("%s was not called with %s: got %q, error %v", name, arg, args, err)
		}
	}
}
