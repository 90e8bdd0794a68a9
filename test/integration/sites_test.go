//go:build integration

package integration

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
)

// newStandbyCluster prepares a cluster that replicates from s with the given standby_cluster section. It starts no
// agent. Tests with several clusters give each only the members that they need.
func (s *scenario) newStandbyCluster(o cluster.Options, section map[string]any) *scenario {
	s.Helper()
	o.Idle = true
	o.Secret = s.Secret
	o.DCS = map[string]any{"standby_cluster": section}
	return newScenario(s.T, o)
}

// addresses returns the hosts of all members in the format of standby_cluster.host.
func (s *scenario) addresses() string {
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
	t.Parallel()
	near := newScenario(t, cluster.Options{Scope: "near"})
	primary := near.waitStable()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	near.must(err)
	far := near.newStandbyCluster(cluster.Options{Scope: "far", Names: []string{"d", "e", "f"}},
		map[string]any{"host": near.addresses(), "primary_slot_name": "far"})
	far.must(far.StartAll())
	far.waitStandbyLeader(3, 1)
	data := near.dataDirs()

	t.Log("demotion is rejected if the remote cluster is unreachable")
	out, err := near.Pghactl("demote-cluster", "--host", near.Etcd.Members[0].Address, "--port", "1", "--force")
	if err == nil || !strings.Contains(out+err.Error(), "remains the primary cluster") {
		t.Fatalf("demotion to an unreachable cluster was not rejected: %s %v", out, err)
	}
	if now := near.waitStable(); now != primary {
		t.Fatalf("leader is %s, want %s", now.Name, primary.Name)
	}

	w := near.startWriter(cluster.WriterOptions{DSN: near.multiSiteDSN(far), ConnectTimeout: time.Second})
	near.checkSwitchoverRollsBack(far, w)

	t.Log("switch sites and back under write load")
	rows := 1
	for _, move := range []struct{ from, to *scenario }{{near, far}, {far, near}} {
		last := move.from.waitStable()
		_, err = last.SQL(t.Context(), "INSERT INTO copied VALUES (2)")
		near.must(err)
		rows++
		out, err := move.from.Pghactl("demote-cluster", "--promote", move.to.CtlConfig(), "--force", "-o", "json")
		t.Log(out)
		near.must(err)
		_, err = move.to.waitStable().SQL(t.Context(), "INSERT INTO copied VALUES (3)")
		near.must(err)
		rows++
		move.to.waitWritesOn(w, move.to.waitStable())
		move.from.waitStandbyLeader(3, rows)
	}
	near.verify(noLoss, 0, w, nil)
	for i, now := range near.dataDirs() {
		if !os.SameFile(now, data[i]) {
			t.Errorf("%s was recloned", near.Members[i].Name)
		}
	}

	t.Log("promote the far site while the near site still accepts writes")
	out, err = far.Pghactl("promote-cluster", "--force")
	t.Log(out)
	near.must(err)
	for _, s := range []*scenario{near, far} {
		_, err = s.waitStable().SQL(t.Context(), "INSERT INTO copied VALUES (4)")
		near.must(err)
	}
	_, err = far.waitStable().SQL(t.Context(), "INSERT INTO copied VALUES (5)")
	near.must(err)
	out, err = near.Pghactl("demote-cluster", "--host", far.addresses(), "--force")
	if err == nil || !strings.Contains(out+err.Error(), "--give-up-commits") {
		t.Fatalf("diverged commits were discarded without --give-up-commits: %s %v", out, err)
	}
	near.waitStable()
	out, err = near.Pghactl("demote-cluster", "--host", far.addresses(), "--give-up-commits", "--force")
	t.Log(out)
	near.must(err)
	near.waitStandbyLeader(3, rows+2)
}

// multiSiteDSN returns a connection string that lists the servers of both sites and selects the writable one.
func (s *scenario) multiSiteDSN(other *scenario) string {
	also := ""
	for _, m := range other.Members {
		also += "," + m.PG()
	}
	return strings.Replace(s.DirectDSN(), "/postgres?", also+"/postgres?", 1)
}

// checkSwitchoverRollsBack freezes the other site during a site switchover. That site cannot catch up in time, so this
// site must become writable again.
func (s *scenario) checkSwitchoverRollsBack(other *scenario, w *cluster.Writer) {
	s.Helper()
	s.Log("the other site is frozen when this site is demoted")
	out, err := s.Pghactl("demote-cluster", "--host", other.addresses(), "--force")
	s.Log(out)
	s.must(err)
	s.waitStandbyLeader(3, 1)
	for _, m := range other.Members {
		s.must(m.Freeze(s.ctx, cluster.Server))
	}
	for _, m := range other.Members { // until then, an agent reports the position that it last observed
		s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to detect the freeze", func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, "/pgha/caught-up?lsn=0/1")
			return code == http.StatusAccepted, fmt.Sprint(code)
		}))
	}
	out, err = s.Pghactl("demote-cluster", "--promote", other.CtlConfig(), "--wait-timeout", "5s", "--force")
	if err == nil || !strings.Contains(out, "is being promoted again") {
		s.Fatalf("the switchover to a frozen site was not rolled back: %s %v", out, err)
	}
	s.waitWritesOn(w, s.waitStable())
	for _, m := range other.Members {
		s.must(m.Thaw(s.ctx))
	}
	other.waitStandbyLeader(3, 1)
}

// TestStandbyCluster_FollowsLossyFailover checks that a standby cluster discards WAL that the remote cluster lost in a
// failover, and that its members follow the new timeline by pg_rewind or by a clone.
func TestStandbyCluster_FollowsLossyFailover(t *testing.T) {
	t.Parallel()
	// An asynchronous pair loses rows. Either host fails, and the other one waits for its lease.
	far := newScenario(t, cluster.Options{
		Scope: "far", Names: []string{"d", "f"}, HAProxy: true, Etcd: cluster.EtcdExternal, TTL: 5 * time.Second,
		Mode: cluster.Asynchronous,
	})
	primary := far.waitStable()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	far.must(err)
	near := far.newStandbyCluster(cluster.Options{Scope: "near", Names: []string{"a", "b"}},
		map[string]any{"host": far.Proxy.Address, "port": far.Proxy.PrimaryPort, "primary_slot_name": "near"})
	near.must(near.StartAll())
	near.waitStandbyLeader(2, 1)
	data := near.dataDirs()
	rows := 1
	for _, rewinds := range []bool{true, false} {
		if !rewinds {
			_, err = near.Pghactl("edit-config", near.Options.Scope, "--force", "-s", "postgresql.use_pg_rewind=false")
			near.must(err)
		}
		next := far.Others(primary)[0]
		far.must(next.Stop(t.Context()))
		_, err = primary.SQL(t.Context(), "INSERT INTO copied VALUES (2), (3)")
		near.must(err)
		near.waitStandbyLeader(2, rows+2)
		far.must(primary.Crash(t.Context()))
		far.must(next.Start())
		_, err = far.WaitPrimary(t.Context(), bootTimeout)
		far.must(err)
		_, err = next.SQL(t.Context(), "INSERT INTO copied VALUES (4)")
		near.must(err)
		rows++
		near.waitStandbyLeader(2, rows)
		for i, now := range near.dataDirs() {
			if os.SameFile(now, data[i]) != rewinds {
				t.Errorf("use_pg_rewind is %t, but %s rejoined by the other method", rewinds, near.Members[i].Name)
			}
		}
		far.must(primary.Start())
		primary = far.waitStable()
	}
}

// dataDirs returns the file information of each member's data directory.
func (s *scenario) dataDirs() (all []os.FileInfo) {
	s.Helper()
	for _, m := range s.Members {
		info, err := os.Stat(m.DataDir())
		s.must(err)
		all = append(all, info)
	}
	return all
}

// TestSites_SwitchoverThroughSharedArchive switches the primary role between two clusters that share a WAL archive but
// cannot reach each other (row L-35).
func TestSites_SwitchoverThroughSharedArchive(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	settings, restore := archiveTo(t, archive), "cp "+archive+"/%f %p"
	// never overwrites a file with different content
	archiveCommand := "cmp -s %p " + archive + "/%f || { test ! -e " + archive + "/%f && cp %p " + archive + "/.%f && mv " + archive + "/.%f " + archive + "/%f; }"
	settings["archive_command"] = archiveCommand
	near := newScenario(t, cluster.Options{Scope: "near", Parameters: settings})
	near.sql(near.waitStable(), "CREATE TABLE copied AS SELECT 1 AS n")
	far := near.newStandbyCluster(cluster.Options{Scope: "far", Names: []string{"d"}, Parameters: settings},
		map[string]any{"host": near.addresses(), "restore_command": restore})
	far.must(far.StartAll())
	far.waitStandbyLeader(1, 1)
	far.patch(map[string]any{"standby_cluster": map[string]any{"host": nil}})
	data, rows := near.dataDirs(), 1
	insert := func(s *scenario) {
		s.sql(s.waitStable(), "INSERT INTO copied VALUES (2)")
		rows++
	}
	ctl := func(s *scenario, command ...string) string {
		s.Helper()
		out, err := s.Pghactl(append(command, "--force")...)
		if err != nil {
			s.Fatal(out, err)
		}
		return out
	}

	t.Log("demotion is rejected while archiving fails")
	near.patch(parameters(map[string]any{"archive_command": "false"}))
	near.waitSetting(near.waitStable(), "archive_command", "false")
	insert(near)
	if out, err := near.Pghactl("demote-cluster", "--restore-command", restore, "--force"); err == nil ||
		!strings.Contains(out+err.Error(), "archive") {
		t.Fatalf("demotion with a failing archive was not rejected: %s %v", out, err)
	}
	near.patch(parameters(map[string]any{"archive_command": archiveCommand}))
	near.waitSetting(near.waitStable(), "archive_command", archiveCommand)
	near.must(near.WaitFor(near.ctx, recoveryTimeout, "the archiver to catch up", func(ctx context.Context) (bool, string) {
		left, err := near.waitStable().SQL(ctx, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'")
		return left == "0", fmt.Sprint(left, err)
	}))

	t.Log("promoting the cluster again causes no name conflict in the archive")
	ctl(near, "demote-cluster", "--restore-command", restore)
	ctl(near, "promote-cluster")

	for _, move := range []struct{ from, to *scenario }{{near, far}, {far, near}} {
		t.Log(move.to.Options.Scope, " becomes the primary site")
		insert(move.from)
		_, end, _ := strings.Cut(ctl(move.from, "demote-cluster", "--restore-command", restore), "has replayed to ")
		next := move.to.waitStandbyLeader(len(move.to.Members), rows)
		move.to.must(move.to.WaitFor(near.ctx, recoveryTimeout, "the other site to replay to "+end,
			func(ctx context.Context) (bool, string) {
				ahead, err := next.SQL(ctx, "SELECT (pg_last_wal_replay_lsn() - '"+strings.TrimSpace(end)+"')::text")
				return ahead == "0", fmt.Sprint(ahead, err)
			}))
		ctl(move.to, "promote-cluster")
		insert(move.to)
		move.to.sql(move.to.waitStable(), "SELECT pg_switch_wal()")
		move.from.waitStandbyLeader(len(move.from.Members), rows)
		move.from.must(move.from.WaitFor(near.ctx, shortTimeout, "the sync key of the standby cluster to be removed",
			func(ctx context.Context) (bool, string) {
				set, err := move.from.Get(ctx, "sync")
				return err == nil && set == "", fmt.Sprint(set, err)
			}))
	}
	for i, now := range near.dataDirs() {
		if !os.SameFile(now, data[i]) {
			t.Errorf("%s was recloned", near.Members[i].Name)
		}
	}
}

// TestSites_PrimaryFailsBeforeArchivingCompletes kills the primary during a demotion. The new leader has the last
// commit but the archive does not, so pghactl must warn against promoting the other site.
func TestSites_PrimaryFailsBeforeArchivingCompletes(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	o := cluster.Options{Parameters: archiveTo(t, archive)}
	o.Parameters["archive_command"] = fmt.Sprintf("if rm %s/hang; then touch %[1]s/hangs; sleep 100; fi; cp %%p %[1]s/%%f", archive)
	s := newScenario(t, o)
	primary := s.waitStable()
	s.sql(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	s.must(os.WriteFile(filepath.Join(archive, "hang"), nil, 0o644))
	output := make(chan string, 1)
	go func() {
		// Use a standby's configuration file. A process with the primary's file in its arguments counts as part of that
		// node and would be killed with it.
		out, err := s.Cluster.Run(s.Options.Ctl, "-c", s.Others(primary)[0].ConfigFile(), "demote-cluster",
			"--restore-command", "cp "+archive+"/%f %p", "--force")
		output <- fmt.Sprint(out, err)
	}()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the archiver to hang", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(archive, "hangs"))
		return err == nil, fmt.Sprint(err)
	}))
	s.must(primary.Crash(s.ctx))
	if out := <-output; !strings.Contains(out, "do not promote the other cluster") {
		t.Fatal(out)
	}
	if out, err := s.Pghactl("promote-cluster", "--force"); err != nil {
		t.Fatal(out, err)
	}
	s.must(primary.PowerOn(s.ctx))
	s.sql(s.waitStable(), "TABLE copied")
}

// A history file is archived at once, and the segment in which its timeline begins only when it is full. A site that is
// lost in between leaves the standby cluster with a target timeline that it can never reach.
func TestSites_PromotionBeforeArchivedTimelineBegins(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	near := newScenario(t, cluster.Options{Scope: "near", Names: []string{"a", "b"}, Parameters: archiveTo(t, archive)})
	primary := near.waitStable()
	near.sql(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	far := near.newStandbyCluster(cluster.Options{Scope: "far", Names: []string{"d", "e"}},
		map[string]any{"host": near.addresses(), "restore_command": "cp " + archive + "/%f %p"})
	far.must(far.StartAll())
	leader := far.waitStandbyLeader(2, 1)
	far.patch(map[string]any{"standby_cluster": map[string]any{"host": nil}})
	far.waitSetting(leader, "primary_conninfo", "")
	near.sql(primary, "INSERT INTO copied VALUES (2)")
	near.sql(primary, "SELECT pg_switch_wal()")
	far.waitStandbyLeader(2, 2)

	historyOnly := "case %f in *.history) cp %p " + archive + "/%f;; esac"
	near.patch(parameters(map[string]any{"archive_command": historyOnly}))
	for _, m := range near.Members {
		near.waitSetting(m, "archive_command", historyOnly)
	}
	near.sql(primary, "INSERT INTO copied VALUES (3)")
	_, err := near.Pghactl("switchover", "--candidate", near.Others(primary)[0].Name, "--force")
	near.must(err)
	far.must(far.WaitFor(far.ctx, recoveryTimeout, "the history file to be restored", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(leader.DataDir(), "pg_wal", "00000002.history"))
		return err == nil, fmt.Sprint(err)
	}))
	for _, m := range near.Members {
		near.must(m.Crash(t.Context()))
	}

	if out, err := far.Pghactl("promote-cluster", "--force"); err != nil {
		t.Fatal(out, err)
	}
	if now := far.waitStable(); now != leader {
		t.Errorf("%s was promoted, want %s", now.Name, leader.Name)
	}
	far.sql(leader, "INSERT INTO copied VALUES (4)")
	_, err = far.Pghactl("switchover", "--candidate", far.Others(leader)[0].Name, "--force")
	far.must(err)
	rows, err := far.waitStable().SQL(t.Context(), "SELECT string_agg(n::text, ' ' ORDER BY n) FROM copied")
	if rows != "1 2 4" {
		t.Errorf("got rows %q (error %v), want 1 2 4", rows, err)
	}
}
