package postgres

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// histories lists the history files in pg_wal and labels the placeholders.
func (n *node) histories() []string {
	n.t.Helper()
	files, err := filepath.Glob(n.Data.Path("pg_wal", "*.history"))
	if err != nil {
		n.t.Fatal(err)
	}
	var out []string
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			n.t.Fatal(err)
		}
		name := strings.TrimLeft(strings.TrimSuffix(filepath.Base(f), ".history"), "0")
		if string(b) == reservedText {
			name += " reserved"
		}
		out = append(out, name)
	}
	return out
}

func (n *node) wantHistories(when string, want ...string) {
	n.t.Helper()
	if d := cmp.Diff(want, n.histories()); d != "" {
		n.t.Errorf("%s: history files of %s: %s", when, n.opt.Name, d)
	}
}

// A promotion uses the reserved number, and the placeholders do not disturb the standby itself, its followers, a
// rewind, the archive or a later start.
func TestReserveTimeline_PromotionUsesReservedNumber(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	archive := pgtest.Dir(t)
	a.sql("CREATE TABLE t (i int)")
	c, d := newStandby(t, "c", a), newStandby(t, "d", a)
	c.waitStreaming(a)
	d.waitStreaming(a)
	p := c.parameters()
	p["archive_mode"], p["archive_command"] = "on", "cp %p "+archive+"/%f"
	c.pm.Stop()
	src := a.source()
	c.configure(ConfigSpec{Standby: true, Upstream: &src, Parameters: p})
	c.launch()
	c.waitStreaming(a)
	a.pm.Crash()

	if err := c.Timelines.ReserveTimeline(t.Context(), 1, 4); err != nil {
		t.Fatal(err)
	}
	c.wantHistories("reserved", "2 reserved", "3 reserved")
	// The startup process keeps polling for new timelines and rejects these.
	pgtest.Wait(t, "the standby saw the reserved numbers and refused them", func() (bool, string) {
		return strings.Count(c.pm.Log(), "new timeline 3 is not a child") > 1, c.pm.Log()
	})
	if o := c.observe(); o.Role != pgstate.RoleStandby || o.Timeline != 1 {
		t.Fatalf("%+v", o)
	}
	// A start would fail on them, so the preceding WriteConfig removes them.
	c.pm.Crash()
	c.configure(ConfigSpec{Standby: true, Parameters: p})
	c.wantHistories("written for a start")
	c.launch()
	if err := c.Timelines.ReserveTimeline(t.Context(), 1, 4); err != nil {
		t.Fatal(err)
	}
	c.promote()
	if o := c.observe(); o.Timeline != 4 {
		t.Fatalf("promoted to timeline %d", o.Timeline)
	}
	h, err := c.WAL.TimelineHistory(4)
	if err != nil || len(h) != 1 || h[0].Timeline != 1 {
		t.Fatalf("history %v, %v", h, err)
	}
	c.followersAfterAReservation(a, d)
	pgtest.Wait(t, "the archive has the new history", func() (bool, string) {
		_, err := os.Stat(filepath.Join(archive, "00000004.history"))
		return err == nil, fmt.Sprint(err)
	})
	// Recovery to the latest timeline looks up each number and must not stop at a skipped one. A number that was used
	// already has a history file.
	if err := os.WriteFile(filepath.Join(archive, "00000003.history"), []byte("of 3"), 0o644); err != nil {
		t.Fatal(err)
	}
	c.must(c.Timelines.ArchiveReserved(t.Context(), "false")) // the archive is unavailable
	if _, err := os.Stat(filepath.Join(archive, "00000002.history")); err == nil {
		t.Error("a placeholder was archived although the archive could not be checked")
	}
	c.must(c.Timelines.ArchiveReserved(t.Context(), "cp "+archive+"/%f %p"))
	for name, want := range map[string]string{
		"00000003.history": "of 3", "00000002.history": reservedText + "1\t0/1\treserved\n",
	} {
		if b, err := os.ReadFile(filepath.Join(archive, name)); err != nil || string(b) != want {
			t.Errorf("%s in the archive: %q, %v", name, b, err)
		}
	}
	// Without a restore_command the archive cannot be checked.
	c.must(errors.Join(os.Remove(filepath.Join(archive, "00000002.history")), os.Remove(c.statusPath("00000002.history.done"))))
	c.must(c.Timelines.ArchiveReserved(t.Context(), ""))
	if _, err := os.Stat(filepath.Join(archive, "00000002.history")); err != nil {
		t.Errorf("without a restore_command: %v", err)
	}
	c.pm.Crash()
	if o := c.launch(); o.Timeline != 4 || o.Role != pgstate.RolePrimary {
		t.Errorf("after a crash: %+v", o)
	}
	d.pm.Stop()
	d.follow(c)
	if o := d.waitStreaming(c); o.Timeline != 4 {
		t.Errorf("after a restart: %+v", o)
	}
}

// followersAfterAReservation repoints the running standby d, and rejoins a through a rewind.
func (n *node) followersAfterAReservation(a, d *node) {
	t := n.t
	t.Helper()
	can, err := d.Rewinder.CanFollow(t.Context(), n.source())
	if err != nil {
		t.Fatal(err)
	}
	wantVerdict(t, can, VerdictStreamable)
	src := n.source()
	d.configure(ConfigSpec{Standby: true, Upstream: &src})
	d.pm.Reload()
	if o := d.waitStreaming(n); o.Timeline != 4 {
		t.Errorf("timeline %d", o.Timeline)
	}
	d.wantHistories("follows", "2 reserved", "3 reserved", "4")
	d.configure(ConfigSpec{Standby: true, Upstream: &src})
	d.wantHistories("written again while it follows", "2 reserved", "3 reserved", "4")

	// Without a WAL receiver, only pg_wal shows the current timeline.
	d.configure(ConfigSpec{Standby: true, Frozen: true})
	d.pm.Reload()
	d.waitFor("has no upstream", func(o Observation) bool { return o.WalReceiver == nil && o.StartupWait == freezeWait })
	if can, err = d.Rewinder.CanFollow(t.Context(), n.source()); err != nil || can.Verdict != VerdictStreamable ||
		can.LocalTimeline != 4 {
		t.Errorf("after following: %+v, %v", can, err)
	}
	d.configure(ConfigSpec{Standby: true, Upstream: &src})
	d.pm.Reload()
	d.waitStreaming(n)

	a.configure(ConfigSpec{})
	a.launch()
	a.sql("INSERT INTO t VALUES (1)")
	before := a.dataID()
	a.pm.Stop()
	wantVerdict(t, a.divergence(n), VerdictNeedsRewind)
	for archive, asked := range map[string]bool{"": false, "false": true} {
		a.configure(ConfigSpec{Standby: true, RecoveryConf: map[string]string{"restore_command": archive}})
		args, err := a.Rewinder.rewindArgs(n.source(), a.now.Load().Rewind, RewindOptions{}, 15)
		if err != nil || slices.Contains(args, "--restore-target-wal") != asked {
			t.Errorf("restore_command %q: %q, %v", archive, args, err)
		}
	}
	// pg_rewind uses the configured restore_command.
	a.configure(ConfigSpec{Standby: true, RecoveryConf: map[string]string{"restore_command": "false"}})
	if err := n.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Rewinder.Rewind(t.Context(), n.source(), RewindOptions{}, nil); err != nil {
		t.Fatal(err)
	}
	if after := a.dataID(); after == before {
		t.Error("a rewound directory kept its data ID")
	}
	a.follow(n)
	if o := a.waitStreaming(n); o.Timeline != 4 {
		t.Errorf("timeline %d", o.Timeline)
	}
}

func TestReserveTimeline_RejectsUsedNumber(t *testing.T) {
	t.Parallel()
	s := newNode(t, "n").Server
	write := func(tl pgstate.Timeline, text string) {
		t.Helper()
		pgtest.MakeFiles(t, s.opt.DataDir, "pg_wal/")
		if err := os.WriteFile(s.historyPath(tl), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(5, "1\t0/3000000\tx\n")
	for _, tc := range []struct{ current, next pgstate.Timeline }{{1, 1}, {2, 1}, {0, 2}, {1, 5}, {1, 7}} {
		if err := s.Timelines.ReserveTimeline(t.Context(), tc.current, tc.next); !errors.Is(err, ErrTimelineTaken) {
			t.Errorf("%+v: %v", tc, err)
		}
	}
	// A timeline on an unrelated branch only occupies its number.
	if err := s.Timelines.ReserveTimeline(t.Context(), 4, 7); err != nil {
		t.Error(err)
	}
	files, err := filepath.Glob(s.Data.Path("pg_wal", "*"))
	if err != nil || len(files) != 2 {
		t.Errorf("%v, %v", files, err)
	}
}

// Each archive lookup may take a second, and promoting a standby cluster skips 17 numbers.
func TestReserveTimeline_SkipsArchiveLookups(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	c := newStandby(t, "c", a)
	c.waitStreaming(a)
	list := filepath.Join(pgtest.Dir(t), "asked")
	src := a.source()
	c.configure(ConfigSpec{
		Standby: true, Upstream: &src, RecoveryConf: map[string]string{"restore_command": "echo %f >>" + list + "; sleep 0.3; false"},
	})
	c.pm.Reload()
	asked := func() string {
		b, err := os.ReadFile(list)
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		return string(b)
	}
	a.pm.Crash()
	pgtest.Wait(t, "the standby polls for a new timeline",
		func() (bool, string) { return strings.Contains(asked(), "00000002.history"), asked() })
	c.must(c.Timelines.ReserveTimeline(t.Context(), 1, 19))
	before := asked()
	c.promote()
	if after := strings.TrimPrefix(asked(), before); strings.Count(after, ".history") > 3 ||
		!strings.Contains("\n"+after, "\n0000000100000000") {
		t.Errorf("unexpected archive lookups during the promotion:\n%s", after)
	}
	if o := c.observe(); o.Timeline != 19 {
		t.Errorf("promoted to timeline %d", o.Timeline)
	}
	c.configure(ConfigSpec{RecoveryConf: map[string]string{"restore_command": "false"}})
	if now, _, err := c.Config.fileSetting("restore_command"); err != nil || strings.Contains(now, "case") {
		t.Errorf("restore_command stays %q: %v", now, err)
	}
}

func TestTimelineHistory_NeedsFileExceptForFirstTimeline(t *testing.T) {
	s := newNode(t, "n").Server
	if h, err := s.WAL.TimelineHistory(1); h != nil || err != nil {
		t.Errorf("%v, %v", h, err)
	}
	if _, err := s.WAL.TimelineHistory(2); !errors.Is(err, ErrNoHistory) {
		t.Errorf("%v", err)
	}
}
