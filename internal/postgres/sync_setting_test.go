package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func anyOf(wait int, names ...string) pgstate.SyncSetting {
	return pgstate.SyncSetting{Any: true, Wait: wait, Names: names}
}

func TestSyncText_RoundTripsAndRejectsForeignForms(t *testing.T) {
	for _, tc := range []struct {
		set  pgstate.SyncSetting
		text string
	}{
		{pgstate.SyncSetting{}, ""},
		{anyOf(1, "b", "c"), "ANY 1 (b,c)"},
		{pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}, "b"},
		{pgstate.SyncSetting{Wait: 2, Names: []string{"b-1", "c"}}, `2 ("b-1",c)`},
	} {
		text, err := SyncText(tc.set)
		if text != tc.text || err != nil {
			t.Errorf("%v: %q, %v", tc.set, text, err)
		}
		if back, err := ParseSyncText(text); fmt.Sprint(back) != fmt.Sprint(tc.set) || err != nil {
			t.Errorf("%q: %v, %v", text, back, err)
		}
	}
	for _, bad := range []pgstate.SyncSetting{
		anyOf(1, "*"), anyOf(1, "b", "B"), anyOf(2, "b"), anyOf(1, ""), anyOf(0, "b"),
	} {
		if text, err := SyncText(bad); !errors.Is(err, ErrForeignSync) {
			t.Errorf("%v: %q, %v", bad, text, err)
		}
	}
	for _, bad := range []string{"*", "ANY 1 (*)", "ANY 2 (b)", "b,b", "ANY x"} {
		if set, err := ParseSyncText(bad); !errors.Is(err, ErrForeignSync) {
			t.Errorf("%q: %v, %v", bad, set, err)
		}
	}
}

// stopProcess suspends the server process that matches a pg_stat_activity condition, until resume is called.
func (n *node) stopProcess(where string) (resume func()) {
	n.t.Helper()
	var pid int
	pgtest.Wait(n.t, "a process with "+where, func() (bool, string) { // a standby that timed out reconnects soon
		var err error
		pid, err = strconv.Atoi(n.sql("SELECT pid FROM pg_stat_activity WHERE " + where))
		return err == nil, fmt.Sprint(err)
	})
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		n.t.Fatal(err)
	}
	resume = func() { _ = syscall.Kill(pid, syscall.SIGCONT) }
	n.t.Cleanup(resume)
	return resume
}

func (n *node) reload(context.Context) error { n.pm.Reload(); return nil }

// wantNotApplied expects SetSync to leave a setting unproven for the given reason. On a busy machine, it may take
// several attempts to reach that reason.
func (n *node) wantNotApplied(set pgstate.SyncSetting, why string) SyncResult {
	n.t.Helper()
	var res SyncResult
	pgtest.Wait(n.t, set.String()+": "+why, func() (bool, string) {
		ctx, cancel := context.WithTimeout(n.t.Context(), shortWait)
		defer cancel()
		var err error
		if res, err = n.Sync.SetSync(ctx, set, n.reload); res.Applied || n.syncNow().Applied {
			n.t.Fatalf("the setting was applied, want %q: %+v", why, res)
		}
		return err == nil && strings.Contains(res.Why, why), fmt.Sprintf("%+v %v", res, err)
	})
	return res
}

// waitSync retries until the setting is applied.
func (n *node) waitSync(set pgstate.SyncSetting) SyncResult {
	n.t.Helper()
	var res SyncResult
	pgtest.Wait(n.t, set.String()+" is applied", func() (bool, string) {
		var err error
		res, err = n.Sync.SetSync(n.t.Context(), set, n.reload)
		return err == nil && res.Applied, fmt.Sprintf("%+v %v", res, err)
	})
	if now := n.syncNow(); !now.Applied || now.Barrier != res.Barrier || now.Setting.String() != set.String() ||
		now.Foreign {
		n.t.Fatalf("observed as %+v after %+v", now, res)
	}
	return res
}

func (n *node) syncNow() pgstate.LocalSync {
	n.t.Helper()
	now, err := n.Sync.SyncNow(n.waitFor("has loaded the files", func(o Observation) bool {
		l, err := n.Sync.SyncNow(o)
		return err == nil && l.Known
	}))
	if err != nil {
		n.t.Fatal(err)
	}
	return now
}

// commits reports whether an ordinary commit returns within limit.
func (n *node) commits(limit time.Duration) bool {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), limit)
	defer cancel()
	_, err := pgtest.Query(ctx, n.dsn(), "INSERT INTO t VALUES (1)")
	if err != nil && ctx.Err() == nil {
		n.t.Fatal(err)
	}
	return err == nil
}

const (
	shortWait = 400 * time.Millisecond // for events that must not happen
	longWait  = 10 * time.Second       // for events that must happen
)

// The steps share one cluster, because starting the servers takes longer than all of them.
func TestSetSync_AppliedOnlyWhenCommitsObey(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t (i int)")
	b, c := newStandby(t, "b", a), newStandby(t, "c", a)
	b.waitStreaming(a)
	c.waitStreaming(a)

	res := a.waitSync(anyOf(1, "b", "c"))
	flush := a.observe().FlushLSN
	if res.Barrier == 0 || res.Barrier > flush {
		t.Errorf("barrier %s is beyond the flushed WAL at %s: an idle cluster would never reach it", res.Barrier, flush)
	}
	if !a.commits(longWait) {
		t.Fatal("no commit with two standbys")
	}
	a.laggingObservations()
	a.emptySettingWithSuspendedCheckpointer(b, c)
	a.settingsWithAStalledWalsender()
	a.settingsWithAnIdleReplicationConnection()
	a.settingsWithABusySubscriber()
	a.foreignSettings()

	if res := b.wantNotApplied(anyOf(1, "a", "c"), "verified only after promotion"); !res.Standby || !res.Loaded {
		t.Errorf("on a standby: %+v", res)
	}
	a.settingWithoutAStandby(b, c)
	a.settingAfterACrashOfABackend()
}

// laggingObservations checks observations from a session that reloaded before or after the one that proved the setting.
func (n *node) laggingObservations() {
	n.t.Helper()
	now := n.observe()
	for _, tc := range []struct {
		text                    string
		ago                     time.Duration
		known, applied, foreign bool
	}{
		{now.SyncNames, 0, true, true, false},
		{now.SyncNames, time.Hour, true, true, false},
		{"", time.Hour, false, false, false},
		{"", -time.Hour, true, false, true},
	} {
		o := now
		o.SyncNames, o.ConfLoadTime = tc.text, now.ConfLoadTime.Add(-tc.ago)
		l, err := n.Sync.SyncNow(o)
		if err != nil || l.Known != tc.known || l.Applied != tc.applied || l.Foreign != tc.foreign {
			n.t.Errorf("%+v: %+v, %v", tc, l, err)
		}
	}
}

func (n *node) emptySettingWithSuspendedCheckpointer(b, c *node) {
	t := n.t
	t.Helper()
	// From non-empty to empty: commits keep waiting until the checkpointer reloads.
	resume := n.stopProcess("backend_type = 'checkpointer'")
	n.wantNotApplied(pgstate.SyncSetting{}, "checkpointer")
	resume()
	n.waitSync(pgstate.SyncSetting{})
	if !n.commits(longWait) {
		t.Fatal("the commit did not return with an empty setting")
	}

	// From empty to non-empty: the new value is visible, but commits do not wait yet. The standbys receive each commit
	// a moment later, which proves nothing.
	resume = n.stopProcess("backend_type = 'checkpointer'")
	n.wantNotApplied(anyOf(1, "b", "c"), "checkpointer")
	resumeB, resumeC := b.stopProcess("backend_type = 'walreceiver'"), c.stopProcess("backend_type = 'walreceiver'")
	if text := n.sql("SHOW synchronous_standby_names"); text != "ANY 1 (b,c)" {
		t.Errorf("the server shows %q", text)
	}
	if !n.commits(longWait) {
		t.Error("test precondition failed: a commit waits although the checkpointer is suspended")
	}
	resume()
	pgtest.Wait(t, "a commit waits", func() (bool, string) { return !n.commits(shortWait / 4), "it returned" })
	// Commits now wait, but the WAL senders' setting is unknown until the standbys reply.
	n.wantNotApplied(anyOf(1, "b", "c"), "WAL sender")
	resumeB()
	resumeC()
	n.waitSync(anyOf(1, "b", "c"))
}

func (n *node) settingsWithAStalledWalsender() {
	t := n.t
	t.Helper()
	resume := n.stopProcess("backend_type = 'walsender' AND application_name = 'c'")
	n.wantNotApplied(anyOf(2, "b", "c"), "WAL sender of c")
	// A standby named only in the previous value also counts, even if that value was never applied.
	n.wantNotApplied(pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}, "WAL sender of c")
	resume()
	n.waitSync(anyOf(2, "b", "c"))
}

// settingsWithAnIdleReplicationConnection covers a WAL sender that is idle between commands, as with a stuck standby.
// It never sleeps in the streaming loop.
func (n *node) settingsWithAnIdleReplicationConnection() {
	t := n.t
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), n.dsn()+" replication=true application_name=c")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if got := n.sql("SELECT count(*) FROM pg_stat_replication WHERE application_name = 'c' AND state = 'startup'"); got != "1" {
		t.Fatalf("%s walsenders are idle, want 1", got)
	}
	n.waitSync(anyOf(1, "b"))
	n.waitSync(anyOf(2, "b", "c"))
}

// settingsWithABusySubscriber covers a subscriber that starts a table copy and stops reading, which can block its WAL
// sender for hours.
func (n *node) settingsWithABusySubscriber() {
	t := n.t
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), n.dsn()+" replication=database application_name=subscriber")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	r, w := io.Pipe() // never read
	ctx, cancel := context.WithCancel(t.Context())
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = conn.CopyTo(ctx, w, "COPY (SELECT repeat('x', 1000) FROM generate_series(1, 100000)) TO STDOUT")
	}()
	defer func() {
		cancel()
		_ = r.Close()
		<-copied
	}()
	pgtest.Wait(t, "the walsender waits for its client", func() (bool, string) {
		got := n.sql("SELECT string_agg(wait_event, ' ') FROM pg_stat_activity WHERE application_name = 'subscriber'")
		return got == "ClientWrite", got
	})
	n.waitSync(anyOf(1, "b"))
	n.waitSync(anyOf(2, "b", "c"))
}

func (n *node) foreignSettings() {
	t := n.t
	t.Helper()
	n.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
	n.pm.Reload()
	n.waitFor("the superuser's value", func(o Observation) bool { return o.SyncNames == "*" })
	if now := n.syncNow(); !now.Foreign || now.Applied {
		t.Errorf("observed as %+v", now)
	}
	n.wantNotApplied(anyOf(1, "b", "c"), "overridden outside pgha with *")
	n.sql("ALTER SYSTEM RESET synchronous_standby_names")
	n.waitSync(anyOf(1, "b", "c"))
}

func (n *node) settingWithoutAStandby(b, c *node) {
	t := n.t
	t.Helper()
	b.pm.Stop()
	c.pm.Stop()
	n.waitFor("no standby is connected", func(o Observation) bool { return len(o.Replication) == 0 })
	n.waitSync(anyOf(1, "b"))
	if n.commits(shortWait) {
		t.Error("a commit returned without a standby")
	}
	// WriteConfig keeps the setting.
	if ch := n.configure(ConfigSpec{KeepSync: true}); ch.Files {
		t.Errorf("WriteConfig changed the files: %+v", ch)
	}
	pgtest.Wait(t, "no session of pgha waits for a standby", func() (bool, string) {
		left := n.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'pgha'")
		return left == "0", left
	})
	n.waitSync(pgstate.SyncSetting{})
}

func (n *node) settingAfterACrashOfABackend() {
	t := n.t
	t.Helper()
	n.waitSync(anyOf(1, "b"))
	before := n.observe()
	if err := syscall.Kill(n.observerPID(), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	after := n.waitFor("the server has reinitialized",
		func(o Observation) bool { return o.CheckpointerPID != before.CheckpointerPID })
	if !after.StartTime.Equal(before.StartTime) {
		t.Errorf("the postmaster restarted: %s, %s", before.StartTime, after.StartTime)
	}
	if now := n.syncNow(); now.Applied {
		t.Errorf("the proof from before the crash is still accepted: %+v", now)
	}
	n.waitSync(anyOf(1, "b"))
}

// On an overloaded server, the two logins alone take longer than the whole proof does otherwise.
func TestSetSync_SlowLogins(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.observe() // opens the persistent session
	a.sql("ALTER SYSTEM SET pre_auth_delay = 2")
	a.waitSync(anyOf(1, "b"))
}
