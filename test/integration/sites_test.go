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

// addresses are those of all members' servers, as standby_cluster.host has them.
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

// TestTwoSitesTakeTheWritesInTurn: nobody loses a row, nobody is copied anew, and there is one primary in both together (rows H-187, L-35 and L-36).
func TestTwoSitesTakeTheWritesInTurn(t *testing.T) {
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

	t.Log("a cluster that cannot be followed changes nothing")
	out, err := near.Pghactl("demote-cluster", "--host", near.Etcd.Members[0].Address, "--port", "1", "--force")
	if err == nil || !strings.Contains(out+err.Error(), "remains the primary cluster") {
		t.Fatalf("demoted for nobody: %s %v", out, err)
	}
	if now := near.settle(); now != primary {
		t.Fatalf("%s leads in the place of %s", now.Name, primary.Name)
	}

	w := near.load(cluster.WriterOptions{DSN: near.anyOf(far), ConnectTimeout: time.Second})
	near.leadsOnWithout(far, w)

	t.Log("and while a client writes they change places, and back")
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
			t.Errorf("%s was copied anew", near.Members[i].Name)
		}
	}

	t.Log("the far site is promoted while the near one, lost, writes on")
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
		t.Fatalf("commits were given up unasked: %s %v", out, err)
	}
	near.settle()
	out, err = near.Pghactl("demote-cluster", "--host", far.addresses(), "--give-up-commits", "--force")
	t.Log(out)
	near.ok(err)
	near.standbyLeader(2, rows+2)
}

// anyOf has the servers of both sites, of which a client takes the one that writes.
func (s *story) anyOf(other *story) string {
	also := ""
	for _, m := range other.Members {
		also += "," + m.PG()
	}
	return strings.Replace(s.DirectDSN(), "/postgres?", also+"/postgres?", 1)
}

// leadsOnWithout has the other site stand still when this one has stepped down: it does not get there in time, and this one takes the writes again.
func (s *story) leadsOnWithout(other *story, w *cluster.Writer) {
	s.Helper()
	s.Log("the other site stands still when this one has stepped down")
	out, err := s.Pghactl("demote-cluster", "--host", other.addresses(), "--force")
	s.Log(out)
	s.ok(err)
	s.standbyLeader(2, 1)
	for _, m := range other.Members {
		s.ok(m.Freeze(s.ctx, cluster.Server))
	}
	out, err = s.Pghactl("demote-cluster", "--promote", other.CtlConfig(), "--wait-timeout", "5s", "--force")
	if err == nil || !strings.Contains(out, "accepts writes again") {
		s.Fatalf("the writes went to a site that stands still: %s %v", out, err)
	}
	s.resumed(w, s.settle())
	for _, m := range other.Members {
		s.ok(m.Thaw(s.ctx))
	}
	other.standbyLeader(2, 1)
}

// TestAStandbyClusterFollowsAFailoverThatLostLog: it had the log that the remote cluster went on without, gives it up, and its members follow, by
// pg_rewind or by a copy.
func TestAStandbyClusterFollowsAFailoverThatLostLog(t *testing.T) {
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
				t.Errorf("pg_rewind may be used: %t, and the data directory of %s says otherwise", rewinds, near.Members[i].Name)
			}
		}
		far.ok(primary.Start())
		primary = far.settle()
	}
}

// data are the members' data directories.
func (s *story) data() (all []os.FileInfo) {
	s.Helper()
	for _, m := range s.Members {
		info, err := os.Stat(m.DataDir())
		s.ok(err)
		all = append(all, info)
	}
	return all
}

// TestLifeOfTwoSitesThatShareAnArchive: they take the writes in turn though neither can reach the other (row L-35).
func TestLifeOfTwoSitesThatShareAnArchive(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	settings, restore := archiveTo(t, archive), "cp "+archive+"/%f %p"
	works := "cmp -s %p " + archive + "/%f || { test ! -e " + archive + "/%f && cp %p " + archive + "/.%f && mv " + archive + "/.%f " + archive + "/%f; }" // a name is for one content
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

	t.Log("an archive that does not get everything changes nothing")
	near.patch(parameters(map[string]any{"archive_command": "false"}))
	near.shows(near.settle(), "archive_command", "false")
	insert(near)
	if out, err := near.Pghactl("demote-cluster", "--restore-command", restore, "--force"); err == nil || !strings.Contains(out+err.Error(), "archive") {
		t.Fatalf("demoted for nothing: %s %v", out, err)
	}
	near.patch(parameters(map[string]any{"archive_command": works}))
	near.shows(near.settle(), "archive_command", works)
	near.ok(near.WaitFor(near.ctx, healTime, "the archiver to catch up", func(ctx context.Context) (bool, string) {
		left, err := near.settle().SQL(ctx, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'")
		return left == "0", fmt.Sprint(left, err)
	}))

	t.Log("a cluster that takes the writes back finds no name taken in the archive")
	ctl(near, "demote-cluster", "--restore-command", restore)
	ctl(near, "promote-cluster")

	for _, turn := range []struct{ from, to *story }{{near, far}, {far, near}} {
		t.Log(turn.to.Options.Scope, " takes the writes")
		insert(turn.from)
		_, end, _ := strings.Cut(ctl(turn.from, "demote-cluster", "--restore-command", restore), "has replayed to ")
		next := turn.to.standbyLeader(len(turn.to.Members), rows)
		turn.to.ok(turn.to.WaitFor(near.ctx, healTime, "the other site to come to "+end, func(ctx context.Context) (bool, string) {
			at, err := next.SQL(ctx, "SELECT pg_last_wal_replay_lsn()::text")
			return at == strings.TrimSpace(end), fmt.Sprint(at, err)
		}))
		ctl(turn.to, "promote-cluster")
		insert(turn.to)
		turn.to.sql(turn.to.settle(), "SELECT pg_switch_wal()")
		turn.from.standbyLeader(len(turn.from.Members), rows)
		turn.from.ok(turn.from.WaitFor(near.ctx, noticeTime, "no synchronous set in a standby cluster", func(ctx context.Context) (bool, string) {
			set, err := turn.from.Get(ctx, "sync")
			return err == nil && set == "", fmt.Sprint(set, err)
		}))
	}
	for i, now := range near.data() {
		if !os.SameFile(now, data[i]) {
			t.Errorf("%s was copied anew", near.Members[i].Name)
		}
	}
}

// TestLifeOfAPrimaryThatDiesBeforeItsArchiveHasAll: its successor has the last commit, the archive has not, and nobody is told to promote the other site.
func TestLifeOfAPrimaryThatDiesBeforeItsArchiveHasAll(t *testing.T) {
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
		// By a standby's file: a process that names the primary's counts as one of that machine, and dies with it.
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
