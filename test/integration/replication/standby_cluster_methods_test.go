//go:build integration

package replication

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestStandbyCluster_CustomReplicaMethods creates one standby cluster from a backup and its archive, without access to
// the remote cluster, and another with a command that clones the running cluster (rows C-166 and C-167).
func TestStandbyCluster_CustomReplicaMethods(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	b := harness.BackupFixture{Dir: pgtest.Dir(t)}
	b.Backup, b.Archive = filepath.Join(b.Dir, "backup"), filepath.Join(b.Dir, "archive")
	pgtest.Run(t, "mkdir", b.Archive)
	far := harness.New(t, cluster.Options{Scope: "far", Names: []string{"f"}, Parameters: map[string]any{"archive_mode": "on", "archive_command": "cp %p " + b.Archive + "/%f"}})
	primary := far.WaitStable()
	far.SQL(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	// pg_basebackup waits indefinitely for a server that was fenced.
	pgtest.Run(t, "timeout", "2m", filepath.Join(harness.PostgresBin, "pg_basebackup"), "--pgdata="+b.Backup,
		"--dbname="+primary.ReplicationDSN("backup"), "--wal-method=none", "--checkpoint=fast", "--no-sync")
	write := func() {
		far.SQL(primary, "INSERT INTO copied VALUES (2)")
		far.SQL(primary, "SELECT pg_switch_wal()")
	}
	write()

	restore := b.Script(t, "restore", "cp -a "+b.Backup+"/. $datadir")
	s := newStandbyCluster(far, cluster.Options{
		Scope: "near", TTL: 8 * time.Second, // a standby leader is replaced when its lease expires
		Config: func(_ string, file map[string]any) {
			file["postgresql"].(map[string]any)["restore"] = map[string]any{"command": restore, "no_leader": true}
		},
	}, map[string]any{"restore_command": "cp " + b.Archive + "/%f %p", "create_replica_methods": []any{"restore"}})
	s.Must(s.StartAll())
	leader := s.WaitStandbyLeader(3, 2)
	b.CheckArgs(s, "restore", "--scope=near", "--role=replica")
	write()
	s.WaitStandbyLeader(3, 3)

	t.Log(leader.Name, " is the leader and is powered off")
	s.Must(leader.Crash(s.Ctx))
	write()
	if next := s.WaitStandbyLeader(2, 4); next == leader {
		t.Fatal("the powered-off member is still the leader")
	}
	s.Must(leader.PowerOn(s.Ctx))
	s.WaitStandbyLeader(3, 4)
	out, err := s.Pghactl("promote-cluster", "--force")
	t.Log(out)
	s.Must(err)
	s.SQL(s.WaitStable(), "INSERT INTO copied VALUES (5)")

	t.Log("clone the running cluster with a custom command")
	copies := b.Script(t, "copies", `pg_basebackup --no-password --pgdata="$datadir" --dbname="$connstring" --checkpoint=fast --no-sync`)
	third := newStandbyCluster(far, cluster.Options{
		Scope: "third", Names: []string{"g", "h"},
		Config: func(_ string, file map[string]any) {
			file["postgresql"].(map[string]any)["copies"] = map[string]any{"command": copies, "retries": 2}
		},
	}, map[string]any{"host": primary.Address, "port": primary.PGPort, "create_replica_methods": []any{"copies"}})
	third.Must(third.StartAll())
	third.WaitStandbyLeader(2, 4)
	b.CheckArgs(third, "copies", "--scope=third", "--role=replica", "--connstring=", "host="+primary.Address, "--retries=2")
}
