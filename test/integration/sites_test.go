//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// addresses returns the hosts of all members in the format of standby_cluster.host.
func (s *story) addresses() string {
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
	near := begin(t, cluster.Options{Scope: "near", Names: []string{"a", "b"}})
	primary := near.settle()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	near.ok(err)
	far := begin(t, cluster.Options{Scope: "far", Names: []string{"d", "e"}, Idle: true, DCS: map[string]any{
		"standby_cluster": map[string]any{"host": near.addresses(), "primary_slot_name": "far"},
	}})
	far.ok(far.StartAll())
	far.standbyLeader(2, 1)
	data := near.data()

	t.Log("demotion is rejected if the remote cluster is unreachable")
	out, err := near.Pghactl("demote-cluster", "--host", near.Etcd.Members[0].Address, "--port", "1", "--force")
	if err == nil || !strings.Contains(out+err.Error(), "remains the primary cluster") {
		t.Fatalf("demotion to an unreachable cluster was not rejected: %s %v", out, err)
	}
	if now := near.settle(); now != primary {
		t.Fatalf("leader is %s, want %s", now.Name, primary.Name)
	}

	w := near.load(cluster.WriterOptions{DSN: near.anyOf(far), ConnectTimeout: time.Second})
	near.leadsOnWithout(far, w)

	t.Log("switch sites and back under write load")
	rows := 1
	for _, turn := range []struct{ from, to *story }{{near, far}, {far, near}} {
		last := turn.from.settle()
		_, err = last.SQL(t.Context(), "INSERT INTO copied VALUES (2)")
		near.ok(err)
		rows++
		out, err := turn.from.Pghactl("demote-cluster", "--promote", turn.to.CtlConfig(), "--force", "-o", "json")
		t.Log(out)
		near.ok(err)
		_, err = turn.to.settle().SQL(t.Context(), "INSERT INTO copied VALUES (3)")
		near.ok(err)
		rows++
		turn.to.resumed(w, turn.to.settle())
		turn.from.standbyLeader(2, rows)
	}
	near.judge(nothingLost, 0, w, nil)
	for i, now := range near.data() {
		if !os.SameFile(now, data[i]) {
			t.Errorf("%s was recloned", near.Members[i].Name)
		}
	}

	t.Log("promote the far site while the near site still accepts writes")
	out, err = far.Pghactl("promote-cluster", "--force")
	t.Log(out)
	near.ok(err)
	for _, s := range []*story{near, far} {
		_, err = s.settle().SQL(t.Context(), "INSERT INTO copied VALUES (4)")
		near.ok(err)
	}
	_, err = far.settle().SQL(t.Context(), "INSERT INTO copied VALUES (5)")
	near.ok(err)
	out, err = near.Pghactl("demote-cluster", "--host", far.addresses(), "--force")
	if err == nil || !strings.Contains(out+err.Error(), "--give-up-commits") {
		t.Fatalf("diverged commits were discarded without --give-up-commits: %s %v", out, err)
	}
	near.settle()
	out, err = near.Pghactl("demote-cluster", "--host", far.addresses(), "--give-up-commits", "--force")
	t.Log(out)
	near.ok(err)
	near.standbyLeader(2, rows+2)
}

// multiSiteDSN returns a connection string that lists the servers of both sites and selects the writable one.
func (s *story) anyOf(other *story) string {
	also := ""
	for _, m := range other.Members {
		also += "," + m.PG()
	}
	return strings.Replace(s.DirectDSN(), "/postgres?", also+"/postgres?", 1)
}

// checkSwitchoverRollsBack freezes the other site during a site switchover. That site cannot catch up in time, so this
// site must become writable again.
func (s *story) leadsOnWithout(other *story, w *cluster.Writer) {
	s.Helper()
	s.Log("the other site is frozen when this site is demoted")
	out, err := s.Pghactl("demote-cluster", "--host", other.addresses(), "--force")
	s.Log(out)
	s.ok(err)
	s.standbyLeader(2, 1)
	for _, m := range other.Members {
		s.ok(m.Freeze(s.ctx, cluster.Server))
	}
	out, err = s.Pghactl("demote-cluster", "--promote", other.CtlConfig(), "--wait-timeout", "5s", "--force")
	if err == nil || !strings.Contains(out, "accepts writes again") {
		s.Fatalf("the switchover to a frozen site was not rolled back: %s %v", out, err)
	}
	s.resumed(w, s.settle())
	for _, m := range other.Members {
		s.ok(m.Thaw(s.ctx))
	}
	other.standbyLeader(2, 1)
}

// TestStandbyCluster_FollowsLossyFailover checks that a standby cluster discards WAL that the remote cluster lost in a
// failover, and that its members follow the new timeline by pg_rewind or by a clone.
func TestStandbyCluster_FollowsLossyFailover(t *testing.T) {
	t.Parallel()
	far := begin(t, cluster.Options{Scope: "far", Names: []string{"d", "f"}, HAProxy: true})
	primary := far.settle()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	far.ok(err)
	near := begin(t, cluster.Options{Scope: "near", Names: []string{"a", "b"}, Idle: true, TTL: 3 * time.Second, DCS: map[string]any{
		"standby_cluster": map[string]any{"host": far.Proxy.Address, "port": far.Proxy.PrimaryPort, "primary_slot_name": "near"},
	}})
	near.ok(near.StartAll())
	near.standbyLeader(2, 1)
	data := near.data()
	rows := 1
	for _, rewinds := range []bool{true, false} {
		if !rewinds {
			_, err = near.Pghactl("edit-config", near.Options.Scope, "--force", "-s", "postgresql.use_pg_rewind=false")
			near.ok(err)
		}
		next := far.Others(primary)[0]
		far.ok(next.Stop(t.Context()))
		_, err = primary.SQL(t.Context(), "INSERT INTO copied VALUES (2), (3)")
		near.ok(err)
		near.standbyLeader(2, rows+2)
		far.ok(primary.PowerOff(t.Context()))
		far.ok(next.Start())
		_, err = far.WaitPrimary(t.Context(), bootTime)
		far.ok(err)
		_, err = next.SQL(t.Context(), "INSERT INTO copied VALUES (4)")
		near.ok(err)
		rows++
		near.standbyLeader(2, rows)
		for i, now := range near.data() {
			if os.SameFile(now, data[i]) != rewinds {
				t.Errorf("use_pg_rewind is %t, but %s rejoined by the other method", rewinds, near.Members[i].Name)
			}
		}
		far.ok(primary.Start())
		primary = far.settle()
	}
}

// dataDirs returns the file information of each member's data directory.
func (s *story) data() (all []os.FileInfo) {
	s.Helper()
	for _, m := range s.Members {
		info, err := os.Stat(m.DataDir())
		s.ok(err)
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
	works := "cmp -s %p " + archive + "/%f || { test ! -e " + archive + "/%f && cp %p " + archive + "/.%f && mv " + archive + "/.%f " + archive + "/%f; }"
	settings["archive_command"] = works
	o := cluster.Options{Scope: "near", Names: []string{"a", "b"}, Parameters: settings}
	if err := o.SetMode(cluster.Quorum); err != nil {
		t.Fatal(err)
	}
	near := begin(t, o)
	near.sql(near.settle(), "CREATE TABLE copied AS SELECT 1 AS n")
	far := begin(t, cluster.Options{Scope: "far", Names: []string{"d"}, Idle: true, Parameters: settings, DCS: map[string]any{
		"standby_cluster": map[string]any{"host": near.addresses(), "restore_command": restore},
	}})
	far.ok(far.StartAll())
	far.standbyLeader(1, 1)
	far.patch(map[string]any{"standby_cluster": map[string]any{"host": nil}})
	data, rows := near.data(), 1
	insert := func(s *story) {
		s.sql(s.settle(), "INSERT INTO copied VALUES (2)")
		rows++
	}
	ctl := func(s *story, command ...string) string {
		s.Helper()
		out, err := s.Pghactl(append(command, "--force")...)
		if err != nil {
			s.Fatal(out, err)
		}
		return out
	}

	t.Log("demotion is rejected while archiving fails")
	near.patch(parameters(map[string]any{"archive_command": "false"}))
	near.shows(near.settle(), "archive_command", "false")
	insert(near)
	if out, err := near.Pghactl("demote-cluster", "--restore-command", restore, "--force"); err == nil || !strings.Contains(out+err.Error(), "archive") {
		t.Fatalf("demotion with a failing archive was not rejected: %s %v", out, err)
	}
	near.patch(parameters(map[string]any{"archive_command": works}))
	near.shows(near.settle(), "archive_command", works)
	near.ok(near.WaitFor(near.ctx, healTime, "the archiver to catch up", func(ctx context.Context) (bool, string) {
		left, err := near.settle().SQL(ctx, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'")
		return left == "0", fmt.Sprint(left, err)
	}))

	t.Log("promoting the cluster again causes no name conflict in the archive")
	ctl(near, "demote-cluster", "--restore-command", restore)
	ctl(near, "promote-cluster")

	for _, turn := range []struct{ from, to *story }{{near, far}, {far, near}} {
		t.Log(turn.to.Options.Scope, " becomes the primary site")
		insert(turn.from)
		_, end, _ := strings.Cut(ctl(turn.from, "demote-cluster", "--restore-command", restore), "has replayed to ")
		next := turn.to.standbyLeader(len(turn.to.Members), rows)
		turn.to.ok(turn.to.WaitFor(near.ctx, healTime, "the other site to replay to "+end, func(ctx context.Context) (bool, string) {
			at, err := next.SQL(ctx, "SELECT pg_last_wal_replay_lsn()::text")
			return at == strings.TrimSpace(end), fmt.Sprint(at, err)
		}))
		ctl(turn.to, "promote-cluster")
		insert(turn.to)
		turn.to.sql(turn.to.settle(), "SELECT pg_switch_wal()")
		turn.from.standbyLeader(len(turn.from.Members), rows)
		turn.from.ok(turn.from.WaitFor(near.ctx, noticeTime, "the sync key of the standby cluster to be removed", func(ctx context.Context) (bool, string) {
			set, err := turn.from.Get(ctx, "sync")
			return err == nil && set == "", fmt.Sprint(set, err)
		}))
	}
	for i, now := range near.data() {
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
	o := cluster.Options{TTL: 4 * time.Second, Parameters: archiveTo(t, archive)}
	o.Parameters["archive_command"] = fmt.Sprintf("if rm %s/hang; then touch %[1]s/hangs; sleep 100; fi; cp %%p %[1]s/%%f", archive)
	if err := o.SetMode(cluster.Quorum); err != nil {
		t.Fatal(err)
	}
	s := begin(t, o)
	primary := s.settle()
	s.sql(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	s.ok(os.WriteFile(filepath.Join(archive, "hang"), nil, 0o644))
	said := make(chan string, 1)
	go func() {
		// Use a standby's configuration file. A process with the primary's file in its arguments counts as part of that
		// node and would be killed with it.
		out, err := s.Cluster.Run(s.Options.Ctl, "-c", s.Others(primary)[0].ConfigFile(), "demote-cluster", "--restore-command", "cp "+archive+"/%f %p", "--force")
		said <- fmt.Sprint(out, err)
	}()
	s.ok(s.WaitFor(s.ctx, noticeTime, "the archiver to hang", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(archive, "hangs"))
		return err == nil, fmt.Sprint(err)
	}))
	s.ok(primary.PowerOff(s.ctx))
	if out := <-said; !strings.Contains(out, "do not promote the other cluster") {
		t.Fatal(out)
	}
	if out, err := s.Pghactl("promote-cluster", "--force"); err != nil {
		t.Fatal(out, err)
	}
	s.ok(primary.PowerOn(s.ctx))
	s.sql(s.settle(), "TABLE copied")
}
