package containercmd

import (
	"net"
	"os"
	"testing"
)

func TestEntrypoint_WritesRunDir(t *testing.T) {
	dir := t.TempDir()
	got, _ := startImage(t, `POSTGRES_PASSWORD=a:b\c`, `POSTGRES_USER=my "root"`, "RUN="+dir, "PGPASSFILE="+dir+"/.pgpass")
	if got := readFile(t, dir+"/member-roles"); got != `"my ""root"""`+"\n"+`"replicator"`+"\n" {
		t.Errorf("member-roles: %q", got)
	}
	if got := readFile(t, dir+"/.pgpass"); got != `*:*:*:my "root":a\:b\\c`+"\n" {
		t.Errorf(".pgpass: %q", got)
	}
	if link, err := os.Readlink(dir + "/pgbackrest.conf"); link != got["PGDATA"]+".pgha/backup/pgbackrest.conf" {
		t.Errorf("pgbackrest.conf links to %q: %v", link, err)
	}
	if got["PGPASSFILE"] != "" {
		t.Error("the agent inherits PGPASSFILE")
	}
}

func TestRemoveStaleSockets_KeepsRunningServers(t *testing.T) {
	t.Chdir(t.TempDir()) // a socket's path must be short
	listener, err := net.Listen("unix", ".s.PGSQL.5432")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	running, killed := writeFile(t, ".s.PGSQL.5432.lock", "7"), writeFile(t, ".s.PGSQL.5433.lock", "8")
	removeStaleSockets(".")
	if !exists(running) || exists(killed) {
		t.Errorf("the lock of the running server exists: %t, and that of the killed one: %t", exists(running), exists(killed))
	}
}
