//go:build integration

package integration

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestStandbyCluster_CustomReplicaMethods creates one standby cluster from a backup and its archive, without access to
// the remote cluster, and another with a command that clones the running cluster (rows C-166 and C-167).
func TestStandbyCluster_CustomReplicaMethods(t *testing.T) {
	t.Parallel()
	b := backupFixture{dir: pgtest.Dir(t)}
	b.backup, b.archive = filepath.Join(b.dir, "backup"), filepath.Join(b.dir, "archive")
	pgtest.Run(t, "mkdir", b.archive)
	far := newScenario(t, cluster.Options{Scope: "far", Names: []string{"f"}, Parameters: map[string]any{"archive_mode": "on", "archive_command": "cp %p " + b.archive + "/%f"}})
	primary := far.waitStable()
	far.sql(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	// pg_basebackup waits indefinitely for a server that was fenced.
	pgtest.Run(t, "timeout", "2m", filepath.Join(postgresBin, "pg_basebackup"), "--pgdata="+b.backup,
		"--dbname="+primary.ReplicationDSN("backup"), "--wal-method=none", "--checkpoint=fast", "--no-sync")
	write := func() {
		far.sql(primary, "INSERT INTO copied VALUES (2)")
		far.sql(primary, "SELECT pg_switch_wal()")
	}
	write()

	restore := b.script(t, "restore", "cp -a "+b.backup+"/. $datadir")
	s := far.newStandbyCluster(cluster.Options{
		Scope: "near", TTL: 8 * time.Second, // a standby leader is replaced when its lease expires
		Config: func(_ string, file map[string]any) {
			file["postgresql"].(map[string]any)["restore"] = map[string]any{"command": restore, "no_leader": true}
		},
	}, map[string]any{"restore_command": "cp " + b.archive + "/%f %p", "create_replica_methods": []any{"restore"}})
	s.must(s.StartAll())
	leader := s.waitStandbyLeader(3, 2)
	b.checkArgs(s, "restore", "--scope=near", "--role=replica")
	write()
	s.waitStandbyLeader(3, 3)

	t.Log(leader.Name, " is the leader and is powered off")
	s.must(leader.Crash(s.ctx))
	write()
	if next := s.waitStandbyLeader(2, 4); next == leader {
		t.Fatal("the powered-off member is still the leader")
	}
	s.must(leader.PowerOn(s.ctx))
	s.waitStandbyLeader(3, 4)
	out, err := s.Pghactl("promote-cluster", "--force")
	t.Log(out)
	s.must(err)
	s.sql(s.waitStable(), "INSERT INTO copied VALUES (5)")

	t.Log("clone the running cluster with a custom command")
	copies := b.script(t, "copies", `pg_basebackup --no-password --pgdata="$datadir" --dbname="$connstring" --checkpoint=fast --no-sync`)
	third := far.newStandbyCluster(cluster.Options{
		Scope: "third", Names: []string{"g", "h"},
		Config: func(_ string, file map[string]any) {
			file["postgresql"].(map[string]any)["copies"] = map[string]any{"command": copies, "retries": 2}
		},
	}, map[string]any{"host": primary.Address, "port": primary.PGPort, "create_replica_methods": []any{"copies"}})
	third.must(third.StartAll())
	third.waitStandbyLeader(2, 4)
	b.checkArgs(third, "copies", "--scope=third", "--role=replica", "--connstring=", "host="+primary.Address, "--retries=2")
}
