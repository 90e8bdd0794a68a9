package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// writeFile creates a file in the data directory. The text identifies its origin.
func (n *fixture) writeFile(name, text string) {
	n.t.Helper()
	pgtest.MakeFiles(n.t, n.path, name)
	n.must(os.WriteFile(n.Path(name), []byte(text), 0o600))
}

func (n *fixture) wantFile(name, text string) {
	n.t.Helper()
	if got, err := os.ReadFile(n.Path(name)); err != nil || string(got) != text {
		n.t.Errorf("%s: %d bytes, %.20q, want %d: %v", name, len(got), got, len(text), err)
	}
}

// makeCluster populates the data directory as if it had been cloned.
func (n *fixture) makeCluster() {
	pgtest.MakeFiles(n.t, n.path, clusterFiles...)
	for _, name := range []string{"pg_hba.conf", "log/server.log", "base/1"} {
		n.writeFile(name, "of the source")
	}
}

// PostgreSQL 19 keeps the certificates for each host name in pg_hosts.conf.
func TestLocalFiles_IncludeHostsFile(t *testing.T) {
	n := newFixture(t)
	n.makeCluster()
	n.writeFile("pg_hosts.conf", "of this host")
	n.must(n.SaveLocalFiles(nil, true))
	n.must(os.RemoveAll(n.path))
	n.makeCluster()
	n.writeFile("pg_hosts.conf", "of the source")
	n.must(n.RestoreLocalFiles())
	n.wantFile("pg_hosts.conf", "of this host")
}

// Restoring a link to old data over a new clone would mix the two.
func TestLocalFiles_ExcludeLinkedClusterDirectories(t *testing.T) {
	for _, name := range ClusterDirs() {
		n := newFixture(t)
		pgtest.MakeFiles(t, n.path, append([]string{name + "/"}, clusterFiles...)...)
		n.relocate(name)
		n.must(n.SaveLocalFiles(nil, true))
		n.must(os.RemoveAll(n.path))
		n.makeCluster()
		pgtest.MakeFiles(t, n.path, name+"/new")
		n.must(n.RestoreLocalFiles())
		n.wantFile(name+"/new", "15\n")
	}
}

// An entry that cannot be renamed is either copied completely or left with the old data.
func TestLocalFiles_SurviveAcrossFileSystems(t *testing.T) {
	n := newFixture(t)
	pgtest.MountTmpfs(t, n.path, "80m")
	n.makeCluster()
	logs := filepath.Join(pgtest.Dir(t), "logs")
	pgtest.MakeFiles(t, logs, "./")
	large := strings.Repeat("x", maxCopyBytes+1)
	n.must(os.WriteFile(filepath.Join(logs, "server.log"), []byte(large), 0o600))
	n.must(os.RemoveAll(n.Path("log")))
	n.must(os.Symlink(logs, n.Path("log")))
	n.writeFile("certs/a.pem", "mine")
	n.writeFile(".psqlrc", "mine")
	n.must(n.Clear())
	n.must(n.PrepareEmpty())
	n.makeCluster()
	n.must(n.Finish())
	n.must(n.RecoverLocalFiles())
	n.wantFile("certs/a.pem", "mine")
	n.wantFile(".psqlrc", "mine")
	n.wantFile("log/server.log", large)

	// Restore a large file to a different file system.
	n.must(os.Mkdir(n.localDir(), 0o700))
	n.must(os.WriteFile(filepath.Join(n.localDir(), "server.log"), []byte(large), 0o600))
	n.must(n.RecoverLocalFiles())
	n.wantFile("server.log", large)
}

func TestPrepareEmpty_SavesDotFiles(t *testing.T) {
	n := newFixture(t)
	pgtest.MountTmpfs(t, n.path, "4m")
	n.writeFile(".profile", "mine")
	n.must(n.PrepareEmpty())
	n.makeCluster()
	n.must(n.RecoverLocalFiles())
	n.wantFile(".profile", "mine")
}

// If the local files cannot be saved, the data directory must remain unchanged.
func TestClear_AbortsIfLocalFilesCannotBeSaved(t *testing.T) {
	n := newFixture(t)
	pgtest.MountTmpfs(t, n.stateDir, "64k")
	n.makeCluster()
	n.writeFile("certs/a.pem", "mine")
	n.writeFile("certs/b.pem", strings.Repeat("x", 100<<10))
	if err := n.Clear(); err == nil || !strings.Contains(err.Error(), "no space left") {
		t.Errorf("%v", err)
	}
	n.wantState(t, Cluster)
	n.wantFile("certs/a.pem", "mine")
	n.wantFile("pg_hba.conf", "of the source")
	if left, err := filepath.Glob(filepath.Join(n.stateDir, "local_files*")); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v %v", left, err)
	}
}

// A directory created by a different user, such as a certificate renewal job, would make a rewind or a removal fail
// halfway.
func TestClear_AbortsOnDirectoryOfOtherUser(t *testing.T) {
	n := newFixture(t)
	n.makeCluster()
	n.writeFile("certs/a.pem", "mine")
	n.must(os.Chown(n.Path("certs"), 4711, 4711))
	if err := n.Clear(); err == nil || !strings.Contains(err.Error(), "certs is not owned by the PostgreSQL user") {
		t.Errorf("%v", err)
	}
	n.wantState(t, Cluster)
	n.wantFile("certs/a.pem", "mine")
}

// A rewind does not empty the WAL directory, so unrelated files in it are not an error.
func TestSaveLocalFiles_ToleratesUnrelatedFilesInWALDirectory(t *testing.T) {
	n := newFixture(t)
	n.makeCluster()
	wal := n.relocate("pg_wal")
	pgtest.MakeFiles(t, wal, "archive/1")
	n.must(n.SaveLocalFiles(nil, true))
	if got, _ := n.Layout(); got != wal {
		t.Errorf("WAL location is %q, want %s", got, wal)
	}
}

// The agent may restart between Preserve and the clone, and then creates the data directory with the default mode.
func TestPrepareEmpty_RestoresModeAfterRestart(t *testing.T) {
	n := newFixture(t)
	n.makeCluster()
	n.must(os.Chmod(n.path, 0o750))
	_, err := n.Preserve("replaced")
	n.must(err)
	n.must(os.Mkdir(n.path, 0o700))
	n.must(n.PrepareEmpty())
	if st, err := os.Stat(n.path); err != nil || st.Mode().Perm() != 0o750 {
		t.Errorf("%v, %v", st.Mode(), err)
	}
}
