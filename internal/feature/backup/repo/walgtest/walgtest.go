// Package walgtest provides WAL-G to tests. Neither Debian nor conda-forge has a package of it.
package walgtest

import (
	_ "embed"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

//go:embed wal-g
var standIn []byte

// Path returns a value for PATH that includes wal-g: the real one if it is installed, and otherwise a stand-in. It logs
// which one that is.
func Path(t testing.TB) string {
	t.Helper()
	if program, err := exec.LookPath("wal-g"); err == nil {
		t.Logf("using the real WAL-G in %s: %s", program, pgtest.Run(t, program, "--version"))
		return os.Getenv("PATH")
	}
	t.Log("using a stand-in for WAL-G, because wal-g is not in PATH")
	bin := pgtest.Dir(t)
	if err := pgtest.WriteProgram(filepath.Join(bin, "wal-g"), standIn); err != nil {
		t.Fatal(err)
	}
	return bin + ":" + pgtest.Installed(t) + ":" + os.Getenv("PATH")
}
