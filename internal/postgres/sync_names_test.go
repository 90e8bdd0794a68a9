package postgres

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// aheadOf makes n receive WAL that b does not, and then crashes their primary a. The fork is in the middle of a
// segment, because at a segment boundary PostgreSQL would send n nothing.
func (n *node) aheadOf(b, a *node) {
	n.t.Helper()
	for uint64(a.observe().FlushLSN)%(1<<20) < 1<<18 || uint64(a.observe().FlushLSN)%(1<<20) > 1<<19 {
		a.sql("INSERT INTO t SELECT generate_series(1, 1000)")
	}
	b.waitStreaming(a)
	b.standby(ConfigSpec{KeepSync: true})
	b.pm.Reload()
	b.waitFor("has no source", func(o Observation) bool { return o.WalReceiver == nil })
	a.sql("INSERT INTO t SELECT generate_series(1, 5000)") // more than b's first pages as a primary, but within one segment
	n.waitStreaming(a)
	a.pm.Crash()
	if has, lacks := n.observe().ReplayLSN, b.observe().ReplayLSN; has <= lacks {
		n.t.Fatalf("%s has %s, and %s %s", n.opt.Name, has, b.opt.Name, lacks)
	}
}

// A standby that is ahead of the new primary would confirm commits up to its position without having them.
func TestSetSync_StandbyAheadDoesNotConfirm(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t (i int)")
	b, c := newStandby(t, "b", a), newStandby(t, "c", a)
	c.aheadOf(b, a)
	src := b.source()
	c.standby(ConfigSpec{Upstream: &src})
	c.pm.Reload()
	b.Sync.MarkUnprovenStandbys([]string{"c"})
	pgtest.Wait(t, "b has the setting", func() (bool, string) {
		res, err := b.Sync.SetSync(t.Context(), anyOf(1, "c"), b.reload)
		return err == nil && res.Loaded, fmt.Sprintf("%+v %v", res, err)
	})
	b.promote()
	if now := b.syncNow(); !now.Setting.Equal(anyOf(1, "c")) || now.Foreign {
		t.Errorf("the setting with an unproven standby reads as %+v", now)
	}
	// Precondition: c reports more WAL than it was sent.
	b.waitFor("c reports its higher position", func(o Observation) bool {
		return len(o.Replication) == 1 && o.Replication[0].FlushLSN > o.Replication[0].SentLSN
	})
	admit := func() []string {
		t.Helper()
		names, err := b.Sync.AdmitProven(t.Context(), b.observe(), b.reload)
		if err != nil {
			t.Fatal(err)
		}
		return names
	}
	for range 5 {
		if o := b.observe(); o.follows("c") || b.Sync.HasProven(o) {
			t.Fatalf("c counts as a standby of this timeline: %+v", o.Replication)
		}
		if names := admit(); len(names) > 0 || b.commits(shortWait) {
			t.Fatalf("%v confirm a commit that only b has", names)
		}
	}
	// Without the protection, the hazard occurs.
	b.Sync.MarkUnprovenStandbys(nil)
	if _, err := b.Sync.SetSync(t.Context(), anyOf(1, "c"), b.reload); err != nil {
		t.Fatal(err)
	}
	pgtest.Wait(t, "PostgreSQL accepts c's confirmation", func() (bool, string) { return b.commits(shortWait), "" })
	b.Sync.MarkUnprovenStandbys([]string{"c"})
	if _, err := b.Sync.SetSync(t.Context(), anyOf(1, "c"), b.reload); err != nil {
		t.Fatal(err)
	}

	c.pm.Stop()
	// PostgreSQL keeps releasing commits up to c's old position, so b must write past it.
	b.sql("SET synchronous_commit = local; INSERT INTO t SELECT generate_series(1, 10000)")
	b.must(b.Checkpoint(t.Context())) // otherwise pg_rewind would see the old timeline in pg_control
	if done, err := c.Rewinder.Rewind(t.Context(), src, RewindOptions{}, nil); err != nil || !done {
		t.Fatalf("rewind: %t, %v", done, err)
	}
	c.follow(b)
	waiting := b.beginCommit()
	pgtest.Wait(t, "c is admitted", func() (bool, string) { return len(admit()) == 1, fmt.Sprintf("%+v", b.observe().Replication) })
	if err := <-waiting; err != nil {
		t.Errorf("a commit that waited for c, which follows: %v", err)
	}
	if text := b.observe().SyncNames; text != "ANY 1 (c)" {
		t.Errorf("the setting is %s", text)
	}
	// A standby that was proven while it was not synchronous counts immediately.
	b.Sync.MarkUnprovenStandbys([]string{"c"})
	b.waitSync(pgstate.SyncSetting{})
	b.sql("INSERT INTO t VALUES (1)")
	b.waitFor("c follows", func(o Observation) bool { return o.follows("c") })
	b.syncNow()
	b.waitSync(anyOf(1, "c"))
	if !b.commits(longWait) {
		t.Error("the commit did not return, although c was already proven")
	}
}

func TestFollowsTimeline_RequiresFlushedWAL(t *testing.T) {
	const begin = 100
	for name, tc := range map[string]struct {
		w    WalSender
		want bool
	}{
		"has WAL of the timeline":             {WalSender{State: "streaming", SentLSN: 120, FlushLSN: 110}, true},
		"was sent WAL but has not flushed it": {WalSender{State: "streaming", SentLSN: 120, FlushLSN: 100}, false},
		"has more than it was sent":           {WalSender{State: "streaming", SentLSN: 100, FlushLSN: 130}, false},
		"catching up":                         {WalSender{State: "catchup", SentLSN: 120, FlushLSN: 110}, false},
		"has not reported a position":         {WalSender{State: "streaming", SentLSN: 120}, false},
		"at the end of the parent timeline":   {WalSender{State: "streaming", SentLSN: 100, FlushLSN: 100}, false},
		"caught up and idle":                  {WalSender{State: "streaming", SentLSN: 120, FlushLSN: 120}, true},
		"skipped the first segment":           {WalSender{State: "streaming", SentLSN: 17 << 20, FlushLSN: 17 << 20, ReplayLSN: begin}, false},
		"replays slowly":                      {WalSender{State: "streaming", SentLSN: 17 << 20, FlushLSN: 17 << 20, ReplayLSN: 110}, true},
	} {
		if got := tc.w.followsTimeline(begin); got != tc.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestSettingText_UsesUniqueNames(t *testing.T) {
	set := pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"b", "c.d", "e"}}
	unique := map[string]string{"b": UniqueName("b", "10.0.0.2:5432"), "c.d": UniqueName("c.d", "[::1]:5432")}
	text, err := settingText(set, []string{"e"}, unique)
	if want := `ANY 1 ("b (10.0.0.2:5432)","c.d ([::1]:5432)","e (history not proven)")`; err != nil || text != want {
		t.Fatalf("got %s (%v), want %s", text, err, want)
	}
	if got, err := ParseSyncText(text); err != nil || !got.Equal(set) {
		t.Errorf("reads back as %+v (%v)", got, err)
	}
	if got := uniqueNamesIn(text); len(got) != 2 || got["b"] != unique["b"] {
		t.Errorf("unique names: %v", got)
	}
	for name, address := range map[string]string{
		"é": "h:1", strings.Repeat("n", 60): "h:1", "b": "no port", "b (h:1)": "h:1",
	} {
		if own := UniqueName(name, address); own != "" {
			t.Errorf("%q at %s: got %q, which would be truncated or could not be parsed", name, address, own)
		}
	}
}

func TestApplicationName_SurvivesPostgreSQL(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	long := strings.Repeat("n", nameLength)
	seen := map[string]string{}
	for _, member := range []string{"PG-Node.b-01", long, long + "1", long + "2", "münchen", "mönchen", "m_nchen", "東京", "大阪"} {
		app := ApplicationName(member)
		if got := a.sql("SELECT set_config('application_name', '" + app + "', true)"); got != app {
			t.Errorf("%s: PostgreSQL changes %q to %q", member, app, got)
		}
		if other, taken := seen[strings.ToLower(app)]; taken || ApplicationName(app) != app {
			t.Errorf("%s: %q is also the name of %q, or changes when it is applied again", member, app, other)
		}
		seen[strings.ToLower(app)] = member
	}
	if seen["pg-node.b-01"] == "" || seen[long] != long {
		t.Errorf("a valid name was changed: %v", seen)
	}
}

func TestMemberNames_ResolveVotersWithoutAgent(t *testing.T) {
	t.Parallel()
	want := pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"a", "zürich", "übach"}}
	c := &election.Cluster{Members: []election.Member{{Name: "a"}, {Name: "zürich"}}}
	c.Sync.QuorumConfig = &election.QuorumConfig{Sets: []election.VoterSet{{Voters: []pgstate.Voter{{Name: "übach"}}}}}
	text, err := settingText(want, applicationNames([]string{"übach"}), nil)
	if err != nil || !strings.Contains(text, ApplicationName("übach")+unprovenSuffix) {
		t.Fatalf("got %q, %v", text, err)
	}
	set, err := ParseSyncText(text)
	if got := MemberNamesOf(c.KnownNames()).ResolveSetting(set); err != nil || !slices.Equal(got.Names, want.Names) {
		t.Errorf("got %v, %v", got, err)
	}
	o := Observation{Replication: []WalSender{{ApplicationName: ApplicationName("zürich")}, {ApplicationName: "z??rich"}}}
	if MemberNamesOf(c.KnownNames()).ResolveSenders(&o); o.Replication[0].Member() != "zürich" || o.Replication[1].Member() != "z??rich" {
		t.Errorf("got %+v", o.Replication)
	}
}
