package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestObserve_ReconnectsAndRejectsOtherServer(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	first := a.observe()
	pid := a.observerPID()
	if again := a.observerPID(); again != pid {
		t.Errorf("backend PIDs %d and %d: the connection was not reused", pid, again)
	}

	a.sql(fmt.Sprintf("SELECT pg_terminate_backend(%d)", pid))
	if o := a.observe(); o.StartTime != first.StartTime {
		t.Errorf("start time %s, before %s", o.StartTime, first.StartTime)
	}
	a.pm.Stop()
	if o, err := a.Status.Observe(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("stopped server: %+v, %v", o, err)
	}
	if r, err := a.Status.Ready(t.Context()); r != NoResponse || err == nil {
		t.Errorf("stopped server: %s, %v", r, err)
	}
	if o := a.launch(); !o.StartTime.After(first.StartTime) {
		t.Errorf("start time %s, before %s", o.StartTime, first.StartTime)
	}

	// A different server at the address in postmaster.pid must be rejected.
	other := newPrimary(t, "other")
	a.pm.Stop()
	file, err := os.ReadFile(other.Data.Path("postmaster.pid"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(a.Data.Path("postmaster.pid"), file, 0o600); err != nil {
		t.Fatal(err)
	}
	if o, err := a.Status.Observe(t.Context()); !errors.Is(err, ErrOtherServer) {
		t.Errorf("another server: %+v, %v", o, err)
	}
	if err := a.Checkpoint(t.Context()); !errors.Is(err, ErrOtherServer) {
		t.Errorf("another server: %v", err)
	}
	if err := os.Remove(a.Data.Path("postmaster.pid")); err != nil {
		t.Fatal(err)
	}
}

func TestObserve_TimesOutOnStalledServer(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	backend := a.observerPID()
	if err := syscall.Kill(backend, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(backend, syscall.SIGCONT) }()
	pgtest.Wait(t, "the backend has stopped", func() (bool, string) {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", backend))
		return strings.Contains(string(stat), ") T "), fmt.Sprint(string(stat), err)
	})
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	begun := time.Now()
	if _, err := a.Status.Observe(ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(begun) > 2*time.Second {
		t.Errorf("%v after %s", err, time.Since(begun))
	}
	// The next observation uses a new connection.
	a.observe()
}

func TestObserve_TracksPendingRestartAcrossReloads(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	if o := a.observe(); len(o.PendingRestart) != 0 {
		t.Fatalf("%+v", o.PendingRestart)
	}
	p := a.parameters()
	p["shared_buffers"], p["work_mem"] = "24MB", "5MB"
	ch := a.configure(ConfigSpec{Parameters: p})
	if !ch.RestartNeeded || !slices.Equal(ch.Settings, []string{"shared_buffers", "work_mem"}) {
		t.Fatalf("%+v", ch)
	}
	a.pm.Reload()
	o := a.waitFor("shared_buffers waits for a restart", func(o Observation) bool { return len(o.PendingRestart) == 1 })
	want := PendingSetting{Name: "shared_buffers", Current: "16MB", New: "24MB"}
	if o.PendingRestart[0] != want {
		t.Errorf("%+v", o.PendingRestart[0])
	}
	if o := a.observe(); len(o.PendingRestart) != 1 {
		t.Errorf("pending restart was not cached: %+v", o.PendingRestart)
	}
	if ch := a.configure(ConfigSpec{}); !ch.Files {
		t.Fatalf("%+v", ch)
	}
	a.pm.Reload()
	a.waitFor("no restart is pending", func(o Observation) bool { return len(o.PendingRestart) == 0 })
}

func TestReady_DetectsInconsistentStandby(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	b.pm.Stop()
	// A standby with no upstream and no WAL stays inconsistent, because it cannot reach its minimum recovery point.
	b2 := newNode(t, "c")
	if err := b2.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{Options: []Option{{Name: "max-rate", Value: "32M"}}},
		nil); err != nil {
		t.Fatal(err)
	}
	wal, err := os.ReadDir(b2.Data.Path("pg_wal"))
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range wal {
		if len(e.Name()) == 24 {
			if err := os.Remove(b2.Data.Path("pg_wal", e.Name())); err != nil {
				t.Fatal(err)
			}
		}
	}
	b2.standby(ConfigSpec{Upstream: &Source{Host: "127.0.0.1", Port: "1"}})
	bin, args, env := b2.Config.StartArgs()
	b2.pm = pgtest.Launch(t, bin, args, env)
	pgtest.Wait(t, "the standby reports that it is starting", func() (bool, string) {
		r, err := b2.Status.Ready(t.Context())
		return r == Starting || r == NotConsistent, fmt.Sprint(r, err)
	})
	if _, err := b2.Status.Observe(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("%v", err)
	}
}

func TestReadinessOf_UsesSQLState(t *testing.T) {
	for _, tc := range []struct {
		code, message, detail string
		want                  Readiness
	}{
		{"57P03", "the database system is starting up", "", Starting},
		{"57P03", "le système de bases de données se lance", "", Starting},
		{
			"57P03", "the database system is not yet accepting connections",
			"Consistent recovery state has not been yet reached.", NotConsistent,
		},
		{"57P03", "the database system is shutting down", "", ShuttingDown},
		{"57P03", "the database system is in recovery mode", "", Starting},
		{"57P01", "terminating connection", "", ShuttingDown},
		{"53300", "sorry, too many clients already", "", Accepting},
		{"28000", "no pg_hba.conf entry", "", Accepting},
	} {
		got, err := readinessOf(map[byte]string{'C': tc.code, 'M': tc.message, 'D': tc.detail})
		if got != tc.want || (err == nil) != (got == Accepting) {
			t.Errorf("%s %q: %s, %v", tc.code, tc.message, got, err)
		}
	}
}

// slots returns changes that create and drop physical slots.
func slots(wanted []string, gone ...string) pgstate.SlotChanges {
	c := pgstate.SlotChanges{Drop: gone}
	for _, name := range wanted {
		c.Create = append(c.Create, pgstate.WantedSlot{Name: name})
	}
	return c
}

func TestSetSlots_CreatesRecreatesAndDrops(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("SELECT pg_create_physical_replication_slot('old'), pg_create_physical_replication_slot('keep_me'), pg_create_physical_replication_slot('unreserved')")
	done, err := a.Slots.SetSlots(t.Context(), slots([]string{"b", "unreserved"}, "old", "unreserved"))
	if err != nil || fmt.Sprintf("%v", done) != "{[b unreserved] [old unreserved] []}" {
		t.Fatalf("%v, %v", done, err)
	}
	done, err = a.Slots.SetSlots(t.Context(), slots([]string{"b", "unreserved", "Bad-Name"}))
	if err == nil || !strings.Contains(err.Error(), "Bad-Name") || done.Any() {
		t.Fatalf("%v, %v", done, err)
	}
	o := a.observe()
	i := slices.IndexFunc(o.Slots, func(s Slot) bool { return s.Name == "b" })
	if i < 0 || o.Slots[i].RestartLSN == 0 || !o.Slots[i].Physical || o.Slots[i].Active {
		t.Errorf("%+v", o.Slots)
	}

	// A slot that a standby streams from is active and is not dropped.
	b := newNode(t, "b")
	src := a.source()
	src.Slot = "b"
	if err := b.Cloner.BaseBackup(t.Context(), src, BackupOptions{}, nil); err != nil {
		t.Fatal(err)
	}
	b.standby(ConfigSpec{Upstream: &src})
	b.launch()
	if o := b.waitStreaming(a); o.WalReceiver.Slot != "b" {
		t.Errorf("%+v", o.WalReceiver)
	}
	if done, err := a.Slots.SetSlots(t.Context(), slots(nil, "b")); err != nil || done.Any() {
		t.Errorf("%+v, %v", done, err)
	}
	// Standbys also keep slots for each other (row H-108).
	if done, err := b.Slots.SetSlots(t.Context(), slots([]string{"c"})); err != nil ||
		!slices.Equal(done.Created, []string{"c"}) {
		t.Errorf("on a standby: %+v, %v", done, err)
	}
}

func TestObserve_ReportsStandbyReplayState(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	b.waitFor("the startup process has read everything",
		func(o Observation) bool { return o.StartupWait == "RecoveryWalStream" })
	b.sql("SELECT pg_wal_replay_pause()")
	b.waitFor("paused", func(o Observation) bool { return o.ReplayPaused == "paused" })
	b.sql("SELECT pg_wal_replay_resume()")
	b.waitFor("replay resumes", func(o Observation) bool { return o.ReplayPaused == "not paused" })
	a.sql("CREATE TABLE t AS SELECT 1")
	o := b.waitStreaming(a)
	if o.ReplayTime.IsZero() || o.ReceiveLSN < o.ReplayLSN || o.WrittenLSN < o.ReceiveLSN {
		t.Errorf("%+v %+v", o, o.WalReceiver)
	}
	a.pm.Crash()
	b.waitFor("the WAL receiver has exited", func(o Observation) bool {
		return o.WalReceiver == nil && o.Role == pgstate.RoleStandby
	})
}

// An unchanged result is not decoded again, but the reply times are updated every time.
func TestObserver_CachesResultButUpdatesReplyTimes(t *testing.T) {
	t.Parallel()
	var o observer
	text := func(lsn pgstate.LSN) []byte {
		return fmt.Appendf(nil, `{"sysid": "1", "walfile": "000000010000000000000004", "receive": null, "senders": [{"app": "b", "sent": %d}]}`, lsn)
	}
	for i, lsn := range []pgstate.LSN{0x10, 0x10, 0x20} {
		second := time.Date(2026, 1, 2, 3, 4, i, 0, time.UTC)
		row, err := o.read(text(lsn), []byte(`["`+second.Format(time.RFC3339)+`"]`))
		if err != nil {
			t.Fatal(err)
		}
		obs, err := row.observation()
		if err != nil || len(obs.Replication) != 1 {
			t.Fatalf("got %+v, %v", obs, err)
		}
		if w := obs.Replication[0]; w.SentLSN != lsn || !w.ReplyTime.Equal(second) || w.ApplicationName != "b" {
			t.Errorf("observation %d: %+v", i, w)
		}
	}
}

// A standby accepts sessions before it has read all the WAL that it had received.
func TestReadAll_TrueOnceStandbyRequestsMoreWAL(t *testing.T) {
	for _, tc := range []struct {
		name string
		o    Observation
		want bool
	}{
		{"replaying", Observation{ReplayLSN: 100}, false},
		{"waiting on a conflict", Observation{ReplayLSN: 100, StartupWait: "RecoveryConflictSnapshot"}, false},
		{"waiting for WAL without an upstream", Observation{ReplayLSN: 100, StartupWait: "RecoveryRetrieveRetryInterval"}, true},
		{"waiting for the stream", Observation{ReplayLSN: 100, StartupWait: "RecoveryWalStream"}, true},
		{"has received WAL since startup", Observation{ReplayLSN: 100, ReceiveLSN: 200}, true},
	} {
		if got := tc.o.ReadAll(); got != tc.want {
			t.Errorf("%s: got %t", tc.name, got)
		}
	}
}
