//go:build integration

package replication

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// newStandbyCluster prepares a cluster that replicates from s with the given standby_cluster section. It starts no
// agent. Tests with several clusters give each only the members that they need.
func newStandbyCluster(s *harness.Scenario, o cluster.Options, section map[string]any) *harness.Scenario {
	s.Helper()
	o.Idle = true
	o.Secret = s.Secret
	o.DCS = map[string]any{"standby_cluster": section}
	return harness.New(s.T, o)
}

// addresses returns the hosts of all members in the format of standby_cluster.host.
func addresses(s *harness.Scenario) string {
	var all []string
	for _, m := range s.Members {
		if m.PGPort != 5432 {
			s.Fatalf("%s listens on port %d", m.Name, m.PGPort)
		}
		all = append(all, m.Address)
	}
	return strings.Join(all, ",")
}

// TestSites_SwitchoverAndBack switches the primary role between two clusters. No row may be lost, no member may be
// recloned, and only one of the clusters may have a primary (rows H-187, L-35 and L-36).
func TestSites_SwitchoverAndBack(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	near := harness.New(t, cluster.Options{Scope: "near"})
	primary := near.WaitStable()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	near.Must(err)
	far := newStandbyCluster(near, cluster.Options{Scope: "far", Names: []string{"d", "e", "f"}},
		map[string]any{"host": addresses(near), "primary_slot_name": "far"})
	far.Must(far.StartAll())
	far.WaitStandbyLeader(3, 1)
	data := dataDirs(near)

	t.Log("demotion is rejected if the remote cluster is unreachable")
	out, err := near.Pghactl("demote-cluster", "--host", near.Etcd.Members[0].Address, "--port", "1", "--force")
	if err == nil || !strings.Contains(out+err.Error(), "remains the primary cluster") {
		t.Fatalf("demotion to an unreachable cluster was not rejected: %s %v", out, err)
	}
	if now := near.WaitStable(); now != primary {
		t.Fatalf("leader is %s, want %s", now.Name, primary.Name)
	}

	w := near.NewWriter(cluster.WriterOptions{DSN: multiSiteDSN(near, far), ConnectTimeout: time.Second})
	checkSwitchoverRollsBack(near, far, w)

	t.Log("a site that differs is not promoted")
	near.Patch(harness.Parameters(map[string]any{"lock_timeout": "1min"}))
	near.WaitSetting(near.WaitStable(), "lock_timeout", "1min")
	const difference = "postgresql.parameters.lock_timeout: 1min on the source"
	near.CtlFails(difference, "demote-cluster", "--promote", far.CtlConfig(), "--force")
	far.CtlFails(difference, "promote-cluster", "--force")
	far.Patch(harness.Parameters(map[string]any{"lock_timeout": "1min"}))

	t.Log("switch sites and back under write load")
	rows := 1
	for _, move := range []struct{ from, to *harness.Scenario }{{near, far}, {far, near}} {
		last := move.from.WaitStable()
		_, err = last.SQL(t.Context(), "INSERT INTO copied VALUES (2)")
		near.Must(err)
		rows++
		out, err := move.from.Pghactl("demote-cluster", "--promote", move.to.CtlConfig(), "--force", "-o", "json")
		t.Log(out)
		near.Must(err)
		_, err = move.to.WaitStable().SQL(t.Context(), "INSERT INTO copied VALUES (3)")
		near.Must(err)
		rows++
		move.to.WaitWritesOn(w, move.to.WaitStable())
		move.from.WaitStandbyLeader(3, rows)
	}
	near.CheckLedger(harness.NoLoss, 0, w, nil)
	for i, now := range dataDirs(near) {
		if !os.SameFile(now, data[i]) {
			t.Errorf("%s was recloned", near.Members[i].Name)
		}
	}

	t.Log("promote the far site while the near site still accepts writes")
	out, err = far.Pghactl("promote-cluster", "--force")
	t.Log(out)
	near.Must(err)
	for _, s := range []*harness.Scenario{near, far} {
		_, err = s.WaitStable().SQL(t.Context(), "INSERT INTO copied VALUES (4)")
		near.Must(err)
	}
	_, err = far.WaitStable().SQL(t.Context(), "INSERT INTO copied VALUES (5)")
	near.Must(err)
	out, err = near.Pghactl("demote-cluster", "--host", addresses(far), "--force")
	if err == nil || !strings.Contains(out+err.Error(), "--give-up-commits") {
		t.Fatalf("UNSAFE: diverged commits were discarded without --give-up-commits: %s %v", out, err)
	}
	near.WaitStable()
	out, err = near.Pghactl("demote-cluster", "--host", addresses(far), "--give-up-commits", "--force")
	t.Log(out)
	near.Must(err)
	near.WaitStandbyLeader(3, rows+2)
}

// multiSiteDSN returns a connection string that lists the servers of both sites and selects the writable one.
func multiSiteDSN(s, other *harness.Scenario) string {
	also := ""
	for _, m := range other.Members {
		also += "," + m.PG()
	}
	return strings.Replace(s.DirectDSN(), "/postgres?", also+"/postgres?", 1)
}

// checkSwitchoverRollsBack freezes the other site during a site switchover. That site cannot catch up in time, so this
// site must become writable again.
func checkSwitchoverRollsBack(s, other *harness.Scenario, w *cluster.Writer) {
	s.Helper()
	s.Log("the other site is frozen when this site is demoted")
	out, err := s.Pghactl("demote-cluster", "--host", addresses(other), "--force")
	s.Log(out)
	s.Must(err)
	s.WaitStandbyLeader(3, 1)
	for _, m := range other.Members {
		s.Must(m.Freeze(s.Ctx, cluster.Server))
	}
	for _, m := range other.Members { // until then, an agent reports the position that it last observed
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to detect the freeze", func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, "/pgha/caught-up?lsn=0/1")
			return code == http.StatusAccepted, fmt.Sprint(code)
		}))
	}
	out, err = s.Pghactl("demote-cluster", "--promote", other.CtlConfig(), "--wait-timeout", "5s", "--force")
	if err == nil || !strings.Contains(out, "is being promoted again") {
		s.Fatalf("the switchover to a frozen site was not rolled back: %s %v", out, err)
	}
	s.WaitWritesOn(w, s.WaitStable())
	for _, m := range other.Members {
		s.Must(m.Thaw(s.Ctx))
	}
	other.WaitStandbyLeader(3, 1)
}

// TestStandbyCluster_FollowsLossyFailover checks that a standby cluster discards WAL that the remote cluster lost in a
// failover, and that its members follow the new timeline by pg_rewind or by a clone.
func TestStandbyCluster_FollowsLossyFailover(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// An asynchronous pair loses rows. Either host fails, and the other one waits for its lease.
	far := harness.New(t, cluster.Options{
		Scope: "far", Names: []string{"d", "f"}, HAProxy: true, Etcd: cluster.EtcdExternal, TTL: 5 * time.Second,
		Mode: cluster.Asynchronous,
	})
	primary := far.WaitStable()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	far.Must(err)
	near := newStandbyCluster(far, cluster.Options{Scope: "near", Names: []string{"a", "b"}},
		map[string]any{"host": far.Proxy.Address, "port": far.Proxy.PrimaryPort, "primary_slot_name": "near"})
	near.Must(near.StartAll())
	near.WaitStandbyLeader(2, 1)
	data := dataDirs(near)
	rows := 1
	for _, rewinds := range []bool{true, false} {
		if !rewinds {
			_, err = near.Pghactl("edit-config", near.Options.Scope, "--force", "-s", "postgresql.use_pg_rewind=false")
			near.Must(err)
		}
		next := far.Others(primary)[0]
		far.Must(next.Stop(t.Context()))
		_, err = primary.SQL(t.Context(), "INSERT INTO copied VALUES (2), (3)")
		near.Must(err)
		near.WaitStandbyLeader(2, rows+2)
		far.Must(primary.Crash(t.Context()))
		far.Must(next.Start())
		_, err = far.WaitPrimary(t.Context(), harness.BootTimeout)
		far.Must(err)
		_, err = next.SQL(t.Context(), "INSERT INTO copied VALUES (4)")
		near.Must(err)
		rows++
		near.WaitStandbyLeader(2, rows)
		for i, now := range dataDirs(near) {
			if os.SameFile(now, data[i]) != rewinds {
				t.Errorf("use_pg_rewind is %t, but %s rejoined by the other method", rewinds, near.Members[i].Name)
			}
		}
		far.Must(primary.Start())
		primary = far.WaitStable()
	}
}

// dataDirs returns the file information of each member's data directory.
func dataDirs(s *harness.Scenario) (all []os.FileInfo) {
	s.Helper()
	for _, m := range s.Members {
		info, err := os.Stat(m.DataDir())
		s.Must(err)
		all = append(all, info)
	}
	return all
}

// TestSites_SwitchoverThroughSharedArchive switches the primary role between two clusters that share a WAL archive but
// cannot reach each other (row L-35).
func TestSites_SwitchoverThroughSharedArchive(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	settings, restore := harness.ArchiveTo(t, archive), "cp "+archive+"/%f %p"
	// never overwrites a file with different content
	archiveCommand := "cmp -s %p " + archive + "/%f || { test ! -e " + archive + "/%f && cp %p " + archive + "/.%f && mv " + archive + "/.%f " + archive + "/%f; }"
	settings["archive_command"] = archiveCommand
	near := harness.New(t, cluster.Options{Scope: "near", Parameters: settings})
	near.SQL(near.WaitStable(), "CREATE TABLE copied AS SELECT 1 AS n")
	far := newStandbyCluster(near, cluster.Options{Scope: "far", Names: []string{"d"}, Parameters: settings},
		map[string]any{"host": addresses(near), "restore_command": restore})
	far.Must(far.StartAll())
	far.WaitStandbyLeader(1, 1)
	far.Patch(map[string]any{"standby_cluster": map[string]any{"host": nil}})
	data, rows := dataDirs(near), 1
	insert := func(s *harness.Scenario) {
		s.SQL(s.WaitStable(), "INSERT INTO copied VALUES (2)")
		rows++
	}
	ctl := func(s *harness.Scenario, command ...string) string {
		s.Helper()
		out, err := s.Pghactl(append(command, "--force")...)
		if err != nil {
			s.Fatal(out, err)
		}
		return out
	}

	t.Log("demotion is rejected while archiving fails")
	near.Patch(harness.Parameters(map[string]any{"archive_command": "false"}))
	near.WaitSetting(near.WaitStable(), "archive_command", "false")
	insert(near)
	if out, err := near.Pghactl("demote-cluster", "--restore-command", restore, "--force"); err == nil ||
		!strings.Contains(out+err.Error(), "archive") {
		t.Fatalf("demotion with a failing archive was not rejected: %s %v", out, err)
	}
	near.Patch(harness.Parameters(map[string]any{"archive_command": archiveCommand}))
	near.WaitSetting(near.WaitStable(), "archive_command", archiveCommand)
	near.Must(near.WaitFor(near.Ctx, harness.RecoveryTimeout, "the archiver to catch up", func(ctx context.Context) (bool, string) {
		left, err := near.WaitStable().SQL(ctx, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'")
		return left == "0", fmt.Sprint(left, err)
	}))

	t.Log("promoting the cluster again causes no name conflict in the archive")
	ctl(near, "demote-cluster", "--restore-command", restore)
	ctl(near, "promote-cluster")

	for _, move := range []struct{ from, to *harness.Scenario }{{near, far}, {far, near}} {
		t.Log(move.to.Options.Scope, " becomes the primary site")
		insert(move.from)
		_, end, _ := strings.Cut(ctl(move.from, "demote-cluster", "--restore-command", restore), "has replayed to ")
		next := move.to.WaitStandbyLeader(len(move.to.Members), rows)
		move.to.Must(move.to.WaitFor(near.Ctx, harness.RecoveryTimeout, "the other site to replay to "+end,
			func(ctx context.Context) (bool, string) {
				ahead, err := next.SQL(ctx, "SELECT (pg_last_wal_replay_lsn() - '"+strings.TrimSpace(end)+"')::text")
				return ahead == "0", fmt.Sprint(ahead, err)
			}))
		ctl(move.to, "promote-cluster")
		insert(move.to)
		move.to.SQL(move.to.WaitStable(), "SELECT pg_switch_wal()")
		move.from.WaitStandbyLeader(len(move.from.Members), rows)
		move.from.Must(move.from.WaitFor(near.Ctx, harness.ShortTimeout, "the sync key of the standby cluster to be removed",
			func(ctx context.Context) (bool, string) {
				set, err := move.from.Get(ctx, "sync")
				return err == nil && set == "", fmt.Sprint(set, err)
			}))
	}
	for i, now := range dataDirs(near) {
		if !os.SameFile(now, data[i]) {
			t.Errorf("%s was recloned", near.Members[i].Name)
		}
	}
}

// TestSites_PrimaryFailsBeforeArchivingCompletes kills the primary during a demotion. The new leader has the last
// commit but the archive does not, so pghactl must warn against promoting the other site.
func TestSites_PrimaryFailsBeforeArchivingCompletes(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	o := cluster.Options{Parameters: harness.ArchiveTo(t, archive)}
	o.Parameters["archive_command"] = fmt.Sprintf("if rm %s/hang; then touch %[1]s/hangs; sleep 100; fi; cp %%p %[1]s/%%f", archive)
	s := harness.New(t, o)
	primary := s.WaitStable()
	s.SQL(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	s.Must(os.WriteFile(filepath.Join(archive, "hang"), nil, 0o644))
	output := make(chan string, 1)
	go func() {
		// Use a standby's configuration file. A process with the primary's file in its arguments counts as part of that
		// node and would be killed with it.
		out, err := s.Cluster.Run(s.Options.Ctl, "-c", s.Others(primary)[0].ConfigFile(), "demote-cluster",
			"--restore-command", "cp "+archive+"/%f %p", "--force")
		output <- fmt.Sprint(out, err)
	}()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the archiver to hang", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(archive, "hangs"))
		return err == nil, fmt.Sprint(err)
	}))
	s.Must(primary.Crash(s.Ctx))
	if out := <-output; !strings.Contains(out, "do not promote the other cluster") {
		t.Fatal(out)
	}
	if out, err := s.Pghactl("promote-cluster", "--force"); err != nil {
		t.Fatal(out, err)
	}
	s.Must(primary.PowerOn(s.Ctx))
	s.SQL(s.WaitStable(), "TABLE copied")
}

// A history file is archived at once, and the segment in which its timeline begins only when it is full. A site that is
// lost in between leaves the standby cluster with a target timeline that it can never reach.
func TestSites_PromotionBeforeArchivedTimelineBegins(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	near := harness.New(t, cluster.Options{Scope: "near", Names: []string{"a", "b"}, Parameters: harness.ArchiveTo(t, archive)})
	primary := near.WaitStable()
	near.SQL(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	far := newStandbyCluster(near, cluster.Options{Scope: "far", Names: []string{"d", "e"}},
		map[string]any{"host": addresses(near), "restore_command": "cp " + archive + "/%f %p"})
	far.Must(far.StartAll())
	leader := far.WaitStandbyLeader(2, 1)
	far.Patch(map[string]any{"standby_cluster": map[string]any{"host": nil}})
	far.WaitSetting(leader, "primary_conninfo", "")
	near.SQL(primary, "INSERT INTO copied VALUES (2)")
	near.SQL(primary, "SELECT pg_switch_wal()")
	far.WaitStandbyLeader(2, 2)

	historyOnly := "case %f in *.history) cp %p " + archive + "/%f;; esac"
	near.Patch(harness.Parameters(map[string]any{"archive_command": historyOnly}))
	for _, m := range near.Members {
		near.WaitSetting(m, "archive_command", historyOnly)
	}
	near.SQL(primary, "INSERT INTO copied VALUES (3)")
	_, err := near.Pghactl("switchover", "--candidate", near.Others(primary)[0].Name, "--force")
	near.Must(err)
	far.Must(far.WaitFor(far.Ctx, harness.RecoveryTimeout, "the history file to be restored", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(leader.DataDir(), "pg_wal", "00000002.history"))
		return err == nil, fmt.Sprint(err)
	}))
	for _, m := range near.Members {
		near.Must(m.Crash(t.Context()))
	}

	if out, err := far.Pghactl("promote-cluster", "--force"); err != nil {
		t.Fatal(out, err)
	}
	if now := far.WaitStable(); now != leader {
		t.Errorf("%s was promoted, want %s", now.Name, leader.Name)
	}
	far.SQL(leader, "INSERT INTO copied VALUES (4)")
	_, err = far.Pghactl("switchover", "--candidate", far.Others(leader)[0].Name, "--force")
	far.Must(err)
	rows, err := far.WaitStable().SQL(t.Context(), "SELECT string_agg(n::text, ' ' ORDER BY n) FROM copied")
	if rows != "1 2 4" {
		t.Errorf("UNSAFE: got rows %q (error %v), want 1 2 4", rows, err)
	}
}
