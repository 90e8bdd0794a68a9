package config

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

func parseOK(t *testing.T, text string) (Dynamic, Problems) {
	t.Helper()
	d, warnings, err := ParseDynamic([]byte(text))
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return d, warnings
}

func TestParseDynamic_TimingIsAdjusted(t *testing.T) {
	for _, tt := range []struct {
		name                string
		text                string
		ttl, loop, retry    int64
		patroni             [3]int64
		wantWarningsAtLeast int
	}{
		{"nothing given", `{}`, 30, 3, 3, [3]int64{30, 10, 10}, 0},
		{"fits", `{"ttl":30,"loop_wait":10,"retry_timeout":10}`, 30, 10, 10, [3]int64{30, 10, 10}, 0},
		{"loop_wait is reduced", `{"ttl":30,"loop_wait":10,"retry_timeout":11}`, 30, 8, 11, [3]int64{30, 8, 11}, 1},
		{"then retry_timeout", `{"ttl":20,"loop_wait":10,"retry_timeout":10}`, 20, 1, 9, [3]int64{20, 1, 9}, 1},
		{"long loop", `{"ttl":25,"loop_wait":30,"retry_timeout":3}`, 25, 19, 3, [3]int64{25, 19, 3}, 1},
		{"long loop and retry", `{"ttl":40,"loop_wait":25,"retry_timeout":10}`, 40, 20, 10, [3]int64{40, 20, 10}, 1},
		{"shortest ttl", `{"ttl":3,"loop_wait":1,"retry_timeout":1}`, 3, 1, 1, [3]int64{20, 1, 3}, 0},
		{"shortest ttl with defaults", `{"ttl":3}`, 3, 1, 1, [3]int64{20, 1, 9}, 1},
		{"below every minimum", `{"ttl":1,"loop_wait":0,"retry_timeout":0}`, 3, 1, 1, [3]int64{20, 1, 3}, 3},
		{"negative", `{"ttl":-5,"loop_wait":-1,"retry_timeout":-1}`, 3, 1, 1, [3]int64{20, 1, 3}, 3},
		{"even ttl", `{"ttl":4,"loop_wait":4,"retry_timeout":4}`, 4, 1, 1, [3]int64{20, 4, 4}, 1},
		{"as text", `{"ttl":"30","loop_wait":" 5 ","retry_timeout":"10"}`, 30, 5, 10, [3]int64{30, 5, 10}, 0},
		{"null is not given", `{"ttl":null}`, 30, 3, 3, [3]int64{30, 10, 10}, 0},
		{"fractions are cut off", `{"ttl":10.9}`, 10, 3, 3, [3]int64{20, 1, 9}, 1},
		{"absurdly long", `{"ttl":1e300}`, 3600, 3, 3, [3]int64{3600, 10, 10}, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d, warnings := parseOK(t, tt.text)
			got := [3]int64{seconds(d.TTL), seconds(d.LoopWait), seconds(d.RetryTimeout)}
			if want := [3]int64{tt.ttl, tt.loop, tt.retry}; got != want {
				t.Errorf("got %v, want %v", got, want)
			}
			if len(warnings) < tt.wantWarningsAtLeast || (tt.wantWarningsAtLeast == 0 && len(warnings) > 0) {
				t.Errorf("got warnings %v, want %d", warnings, tt.wantWarningsAtLeast)
			}
			p := d.ForPatroniPeers()
			if got := [3]int64{seconds(p.TTL), seconds(p.LoopWait), seconds(p.RetryTimeout)}; got != tt.patroni {
				t.Errorf("with Patroni members: got %v, want %v", got, tt.patroni)
			}
		})
	}
}

func TestFitTiming_AlwaysFits(t *testing.T) {
	minimums, _ := parseOK(t, `{"ttl":0,"loop_wait":0,"retry_timeout":0}`)
	rapid.Check(t, func(t *rapid.T) {
		l := rapid.SampledFrom([]Dynamic{minimums, minimums.ForPatroniPeers()}).Draw(t, "limits")
		second := func(least time.Duration, name string) time.Duration {
			return max(least, time.Duration(rapid.Int64Range(0, 100).Draw(t, name))*time.Second)
		}
		d := Dynamic{TTL: second(l.TTL, "ttl"), LoopWait: second(l.LoopWait, "loop"), RetryTimeout: second(l.RetryTimeout, "retry")}
		new(dynamicReader).fitTiming(&d)
		ttl, loop, retry := d.TTL, d.LoopWait, d.RetryTimeout
		if loop+2*retry > ttl || loop < l.LoopWait || retry < l.RetryTimeout || ttl < l.TTL {
			t.Fatalf("ttl %v, loop_wait %v, retry_timeout %v", ttl, loop, retry)
		}
	})
}

func TestParseDynamic_InvalidValueRejectsAll(t *testing.T) {
	for _, tt := range []struct{ text, want string }{
		{``, "not valid JSON"},
		{`null`, "expected a JSON object"},
		{`[]`, "expected a JSON object"},
		{`{} {}`, "more than one JSON value"},
		{`{"ttl":"soon"}`, `ttl: "soon": expected a whole number of seconds`},
		{`{"loop_wait":[1]}`, `loop_wait: a list: expected a whole number of seconds`},
		{`{"retry_timeout":{}}`, `retry_timeout: a mapping: expected a whole number of seconds`},
		{`{"ttl":"NaN"}`, `ttl: "NaN": expected a whole number`},
		{`{"postgresql":{"parameters":["a"]}}`, `postgresql.parameters: a list: expected a mapping`},
		{`{"postgresql":"x"}`, `postgresql: "x": expected a mapping`},
		{`{"synchronous_mode":"sometimes"}`, `synchronous_mode: "sometimes": expected off, on or quorum`},
		{`{"standby_cluster":"10.0.0.9"}`, `standby_cluster: "10.0.0.9": expected a mapping`},
	} {
		_, _, err := ParseDynamic([]byte(tt.text))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %s", tt.text, err, tt.want)
		}
	}
	var problems Problems
	_, _, err := ParseDynamic([]byte(`{"ttl":"a","loop_wait":"b"}`))
	if !errors.As(err, &problems) || len(problems) != 2 {
		t.Errorf("got %v, want two Problems", err)
	}
}

func TestParseDynamic_BadValuesUseDefaults(t *testing.T) {
	d, warnings := parseOK(t, `{
		"maximum_lag_on_failover": "1MB", "maximum_lag_on_syncnode": -2, "synchronous_node_count": 0, "failsafe_mode": "perhaps",
		"primary_start_timeout": "never", "member_slots_ttl": -1, "max_timelines_history": true, "maximum_lag_on_failver": 1,
		"somebodys_key": 1, "slots": [1], "ignore_slots": {"a": 1}
	}`)
	if d.MaximumLagOnFailover != 1<<20 || d.MaximumLagOnSyncnode != -1 || d.SynchronousNodeCount != 1 || d.FailsafeMode ||
		d.PrimaryStartTimeout != 300*time.Second || d.MemberSlotsTTL != 30*time.Minute || d.MaxTimelinesHistory != 0 || d.Slots != nil {
		t.Errorf("got %+v", d)
	}
	var paths []string
	for _, w := range warnings {
		paths = append(paths, w.Path)
	}
	want := []string{
		"maximum_lag_on_failover", "max_timelines_history", "primary_start_timeout", "failsafe_mode", "synchronous_node_count",
		"maximum_lag_on_syncnode", "member_slots_ttl", "slots", "ignore_slots", "maximum_lag_on_failver",
	}
	if diff := cmp.Diff(want, paths); diff != "" {
		t.Errorf("warnings (-want +got):\n%s", diff)
	}
}

func TestParseDynamic_EveryKey(t *testing.T) {
	d, warnings := parseOK(t, `{
		"primary_race_backoff": 2, "maximum_lag_on_failover": 5, "maximum_lag_on_syncnode": 6, "max_timelines_history": 7,
		"master_start_timeout": 8, "master_stop_timeout": "1min", "synchronous_mode": "Quorum", "synchronous_mode_strict": "on",
		"synchronous_node_count": 2, "failsafe_mode": true, "check_timeline": 1, "pause": true, "member_slots_ttl": "30min",
		"standby_cluster": {"host": ["a","b"], "port": "5433", "restore_command": "cp", "archive_cleanup_command": "rm", "other": 1},
		"slots": {"phys": null, "cdc": {"database": "app", "plugin": "pgoutput"}},
		"ignore_slots": [{"name": "x", "type": "logical"}, {}], "pgha": {"failover_method": "time", "failover_timeout": "1s",
		"stall_timeout": 20, "failover_backoff": 60, "maximum_read_lag": 5}
	}`)
	if len(warnings) != 0 {
		t.Errorf("got %d warnings: %v", len(warnings), warnings)
	}
	d.Raw = nil
	want := Dynamic{
		TTL: 30 * time.Second, LoopWait: 3 * time.Second, RetryTimeout: 3 * time.Second,
		MaximumLagOnFailover: 5, CheckTimeline: true, MaximumLagOnSyncnode: 6, MaxTimelinesHistory: 7,
		PrimaryStartTimeout: 8 * time.Second, PrimaryStopTimeout: time.Minute, SynchronousModeStrict: true, // its mode and failsafe_mode have no effect in a standby cluster
		SynchronousNodeCount: 2, Pause: true, MemberSlotsTTL: 30 * time.Minute,
		WrittenMode: SyncQuorum, WrittenFailsafe: true,
		StandbyCluster:  &StandbyCluster{Host: "a,b", Port: 5433, RestoreCommand: "cp", ArchiveCleanupCommand: "rm"},
		Slots:           []Slot{{Name: "cdc", Database: "app", Plugin: "pgoutput"}, {Name: "phys"}},
		IgnoreSlots:     []SlotPattern{{Name: "x", Type: "logical"}, {}},
		FailoverTimeout: time.Second, StallTimeout: 20 * time.Second, FailoverByTimeOnly: true,
		FailoverBackoff: time.Minute, MaximumReadLag: 5 * time.Second,
	}
	// A new feature's setting may have a default other than zero.
	newFeatures := cmp.FilterPath(func(p cmp.Path) bool {
		f, _ := reflect.TypeFor[Dynamic]().FieldByName(p.String())
		return f.Tag.Get("reader") == "feature" && f.Name != "Maintenance" && f.Name != "Backup"
	}, cmp.Ignore())
	if diff := cmp.Diff(want, d, newFeatures); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestParseDynamic_PermanentSlots(t *testing.T) {
	for text, want := range map[string]Slot{
		`null`: {Name: "s"}, `0`: {Name: "s"}, `{}`: {Name: "s"}, `{"type": "physical", "cluster_type": "primary"}`: {Name: "s", ClusterType: "primary"},
		`{"database": "d"}`: {}, `{"database": "d", "plugn": "p"}`: {}, `{"type": "logical", "database": "d", "plugin": "p"}`: {Name: "s", Database: "d", Plugin: "p"},
		`{"type": "logical", "database": "d"}`: {}, `{"type": "both"}`: {}, `5`: {},
	} {
		d, warnings := parseOK(t, `{"slots": {"s": `+text+`, "Bad": {}}}`)
		warnings = slices.DeleteFunc(warnings, func(p Problem) bool { return p.Path == "slots.s.plugn" })
		if want.Name == "" && (len(d.Slots) != 0 || len(warnings) != 2) || want.Name != "" && (len(d.Slots) != 1 || d.Slots[0] != want || len(warnings) != 1) {
			t.Errorf("%s: %+v, %v", text, d.Slots, warnings)
		}
		// An invalid definition may refer to a slot that is in use.
		if nonessential := slices.Contains(d.IgnoreSlots, SlotPattern{Name: "s"}); nonessential != (want.Name == "") {
			t.Errorf("%s: ignored: %t", text, nonessential)
		}
	}
	if d, _ := parseOK(t, `{"slots": ["s"]}`); !slices.Contains(d.IgnoreSlots, SlotPattern{}) {
		t.Error("slots is not a mapping, and existing slots may be dropped")
	}
	// In a PATCH, as Patroni's users send it, null defines a new physical slot.
	next, _, err := Patch([]byte(`{"ttl":10}`), map[string]any{"slots": map[string]any{"s": nil}})
	if err != nil || string(next) != `{"slots":{"s":null},"ttl":10}` {
		t.Errorf("%s, %v", next, err)
	}
}

func TestParseDynamic_NewNamesOverrideOld(t *testing.T) {
	d, _ := parseOK(t, `{"master_start_timeout": 8, "primary_start_timeout": 9,
		"slots": {"c": {}}, "permanent_slots": {"b": {}}, "permanent_replication_slots": {"a": {}}}`)
	if d.PrimaryStartTimeout != 9*time.Second || len(d.Slots) != 1 || d.Slots[0].Name != "a" {
		t.Errorf("got %v and %v", d.PrimaryStartTimeout, d.Slots)
	}
	if d, _ = parseOK(t, `{"slots": {"c": {}}, "permanent_slots": {}}`); len(d.Slots) != 1 {
		t.Error("an empty legacy key hides the slots of the current one")
	}
}

func TestParseDynamic_StandbyClusterNeedsSource(t *testing.T) {
	for text, want := range map[string]bool{
		`{}`: false, `{"standby_cluster":null}`: false, `{"standby_cluster":{}}`: false,
		`{"standby_cluster":{"primary_slot_name":"x"}}`:     false,
		`{"standby_cluster":{"host":"","port":0}}`:          false,
		`{"standby_cluster":{"port":5432}}`:                 true,
		`{"standby_cluster":{"restore_command":"cp %f"}}`:   true,
		`{"standby_cluster":{"host":"a","port":"nowhere"}}`: true,
	} {
		if d, _ := parseOK(t, text); (d.StandbyCluster != nil) != want {
			t.Errorf("%s: got %v", text, d.StandbyCluster)
		}
	}
}

func TestParseDynamic_SynchronousModes(t *testing.T) {
	for text, want := range map[string]SyncMode{
		`{}`: SyncOff, `{"synchronous_mode":null}`: SyncOff, `{"synchronous_mode":false}`: SyncOff, `{"synchronous_mode":"off"}`: SyncOff,
		`{"synchronous_mode":true}`: SyncOn, `{"synchronous_mode":"on"}`: SyncOn, `{"synchronous_mode":1}`: SyncOn, `{"synchronous_mode":"quorum"}`: SyncQuorum,
	} {
		if d, _ := parseOK(t, text); d.SynchronousMode != want {
			t.Errorf("%s: got %v, want %v", text, d.SynchronousMode, want)
		}
	}
}

func TestDefaultDynamic(t *testing.T) {
	d := DefaultDynamic()
	if d.TTL != 30*time.Second || d.LoopWait != 3*time.Second || d.RetryTimeout != 3*time.Second || d.MaximumLagOnFailover != 1<<20 || !d.FailsafeMode {
		t.Errorf("got %+v", d)
	}
	want := `{"failsafe_mode":true,"loop_wait":3,"maximum_lag_on_failover":1048576,"postgresql":{"use_pg_rewind":true,"use_slots":true},"retry_timeout":3,"ttl":30}`
	if string(d.Raw) != want {
		t.Errorf("got %s", d.Raw)
	}
}

func TestInitialDynamic_BootstrapSettingsOverrideDefaults(t *testing.T) {
	for _, tt := range []struct {
		name string
		dcs  map[string]any
		want string
	}{
		{"no section", nil, string(DefaultDynamic().Raw)},
		{
			"given keys override, and the others are adjusted",
			map[string]any{"ttl": int64(5), "failsafe_mode": false, "postgresql": map[string]any{"use_slots": false, "parameters": map[string]any{"a": true}}},
			`{"failsafe_mode":false,"loop_wait":1,"maximum_lag_on_failover":1048576,"postgresql":{"parameters":{"a":true},"use_pg_rewind":true,"use_slots":false},"retry_timeout":2,"ttl":5}`,
		},
		{
			"given values are kept even if they do not fit",
			map[string]any{"ttl": int64(20), "loop_wait": int64(10), "retry_timeout": int64(10)},
			`{"failsafe_mode":true,"loop_wait":10,"maximum_lag_on_failover":1048576,"postgresql":{"use_pg_rewind":true,"use_slots":true},"retry_timeout":10,"ttl":20}`,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := Default()
			if tt.dcs != nil {
				c.Bootstrap = &Bootstrap{DCS: tt.dcs}
			}
			got, err := c.InitialDynamic()
			if err != nil || string(got) != tt.want {
				t.Errorf("got %s, %v\nwant %s", got, err, tt.want)
			}
		})
	}
}

func TestPatch(t *testing.T) {
	for _, tt := range []struct {
		name, old string
		patch     string
		want      string
		changed   bool
	}{
		{"sets", `{"a":1}`, `{"b":2}`, `{"a":1,"b":2}`, true},
		{"replaces", `{"a":1}`, `{"a":[2]}`, `{"a":[2]}`, true},
		{"null deletes", `{"a":1,"b":2}`, `{"a":null}`, `{"b":2}`, true},
		{"null for a missing key", `{"b":2}`, `{"a":null}`, `{"b":2}`, false},
		{"mappings merge", `{"p":{"x":1,"y":{"z":1}}}`, `{"p":{"y":{"z":null,"w":2}}}`, `{"p":{"x":1,"y":{"w":2}}}`, true},
		{"mapping replaces a value", `{"p":1}`, `{"p":{"a":1,"b":null}}`, `{"p":{"a":1,"b":null}}`, true},
		{"value replaces a mapping", `{"p":{"a":1}}`, `{"p":5}`, `{"p":5}`, true},
		{"same", `{"a":1,"p":{"b":2}}`, `{"p":{"b":2}}`, `{"a":1,"p":{"b":2}}`, false},
		{"exact numbers survive", `{"big":12345678901234567890,"f":1.10}`, `{"a":1}`, `{"a":1,"big":12345678901234567890,"f":1.10}`, true},
		{"commands stay readable", `{"c":"a && b > c"}`, `{"d":"<&>"}`, `{"c":"a && b > c","d":"<&>"}`, true},
		{"unknown keys are kept", `{"of_another_version":{"deep":[1,{"x":null}]}}`, `{"ttl":20}`, `{"of_another_version":{"deep":[1,{"x":null}]},"ttl":20}`, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			patch, err := decodeObject([]byte(tt.patch))
			if err != nil {
				t.Fatal(err)
			}
			got, changed, err := Patch([]byte(tt.old), patch)
			if err != nil || string(got) != tt.want || changed != tt.changed {
				t.Errorf("got %s, %t, %v; want %s, %t", got, changed, err, tt.want, tt.changed)
			}
		})
	}
	if _, _, err := Patch(nil, nil); err == nil {
		t.Error("nothing to patch: want an error")
	}
}

func TestMargin(t *testing.T) {
	for _, tt := range []struct{ ttl, configured, want time.Duration }{
		{10 * time.Second, 0, 1550 * time.Millisecond},
		{10 * time.Second, 1600 * time.Millisecond, 1600 * time.Millisecond},
		{10 * time.Second, time.Second, 1550 * time.Millisecond},
		{3 * time.Second, 0, 675 * time.Millisecond},
		{3 * time.Second, time.Hour, 750 * time.Millisecond},
		{30 * time.Second, 5 * time.Second, 5 * time.Second},
	} {
		if got := Margin(tt.ttl, tt.configured); got != tt.want {
			t.Errorf("Margin(%v, %v) = %v, want %v", tt.ttl, tt.configured, got, tt.want)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		ttl := time.Duration(rapid.Int64Range(3, 3600).Draw(t, "ttl")) * time.Second
		m := Margin(ttl, time.Duration(rapid.Int64Range(0, 1<<40).Draw(t, "configured")))
		if m < ttl/8+300*time.Millisecond {
			t.Fatalf("below the floor: %v for %v", m, ttl)
		}
		if ttl-2*m < ttl/2 {
			t.Fatalf("a primary would step down before its next renewal: %v for %v", m, ttl)
		}
	})
}

// An existing invalid value is tolerated, so that other keys can still be changed.
func TestRefusal(t *testing.T) {
	const plain, standby = `{"ttl":10}`, `{"ttl":10,"standby_cluster":{"host":"h"}}`
	for _, c := range []struct {
		before, after string
		refused       bool
	}{
		{plain, standby, false},
		{plain, `{"ttl":10,"standby_cluster":{"restore_command":"cp"}}`, false},
		{plain, `{"ttl":10,"standby_cluster":{"port":5432}}`, true},
		{standby, standby, false},
		{standby, `{"ttl":20,"standby_cluster":{"host":"h"}}`, false},
		{standby, plain, false},
		{standby, `{"ttl":10,"standby_cluster":{"hots":"h"}}`, true}, // a typo must not promote the cluster
		{standby, `{"ttl":10,"standby_cluster":{}}`, false},
		{`{"ttl":`, standby, false}, // an invalid value may be repaired
		{plain, `{"postgresql":{"rewind":["frobnicate"]}}`, true},
		{plain, `{"postgresql":{"rewind":["progress"],"basebackup":["verbose",{"max-rate":"1M"}]}}`, false},
	} {
		if _, why := Refusal([]byte(c.before), []byte(c.after)); (why != "") != c.refused {
			t.Errorf("%s to %s: refused: %q", c.before, c.after, why)
		}
	}
}

func TestParseDynamic_FailoverSettings(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name, text      string
		failoverTimeout time.Duration
		timeOnly        bool
		warning         string // prefix of the warning
	}{
		{"nothing given", `{}`, 3000 * ms, false, ""},
		{"null is not given", `{"pgha":null}`, 3000 * ms, false, ""},
		{"nulls inside", `{"pgha":{"failover_method":null,"failover_timeout":null}}`, 3000 * ms, false, ""},
		{"seconds", `{"pgha":{"failover_timeout":1.5}}`, 1500 * ms, false, ""},
		{"seconds as text", `{"pgha":{"failover_timeout":"2"}}`, 2 * time.Second, false, ""},
		{"with a unit", `{"pgha":{"failover_timeout":"450 ms"}}`, 450 * ms, false, ""},
		{"the minimum", `{"pgha":{"failover_timeout":"300ms"}}`, 300 * ms, false, ""},
		{"below it", `{"pgha":{"failover_timeout":"299ms"}}`, 300 * ms, false, `pgha.failover_timeout: "299ms": expected a number of seconds or a time such as 700ms or 5min, at least 300ms; using 0.3`},
		{"zero", `{"pgha":{"failover_timeout":0}}`, 300 * ms, false, `pgha.failover_timeout: "0": expected a number of seconds or a time such as 700ms or 5min, at least 300ms; using 0.3`},
		{"negative", `{"pgha":{"failover_timeout":-1}}`, 300 * ms, false, `pgha.failover_timeout: "-1": expected a number of seconds or a time such as 700ms or 5min, at least 300ms; using 0.3`},
		{"the maximum", `{"pgha":{"failover_timeout":14.9}}`, 14900 * ms, false, ""},
		{"half of the ttl", `{"pgha":{"failover_timeout":15}}`, 14900 * ms, false, `pgha.failover_timeout: "15": expected at most 14.9s, the maximum with a ttl of 30 s`},
		{"milliseconds without their unit", `{"pgha":{"failover_timeout":700}}`, 14900 * ms, false, `pgha.failover_timeout: "700": expected at most 14.9s`},
		{"against the shortest ttl", `{"ttl":3,"loop_wait":1,"retry_timeout":1,"pgha":{"failover_timeout":2}}`, 1400 * ms, false, `pgha.failover_timeout: "2": expected at most 1.4s, the maximum with a ttl of 3 s`},
		{"the default fits a short ttl", `{"ttl":5,"loop_wait":1,"retry_timeout":1}`, 2400 * ms, false, ""},
		{"no duration", `{"pgha":{"failover_timeout":"soon"}}`, 3000 * ms, false, `pgha.failover_timeout: "soon": expected a number of seconds`},
		{"a flag", `{"pgha":{"failover_timeout":true}}`, 3000 * ms, false, `pgha.failover_timeout: "true": expected a number of seconds`},
		{"a list", `{"pgha":{"failover_timeout":[1]}}`, 3000 * ms, false, `pgha.failover_timeout: a list: expected a number of seconds`},
		{"time only", `{"pgha":{"failover_method":"Time"}}`, 3000 * ms, true, ""},
		{"votes", `{"pgha":{"failover_method":"quorum"}}`, 3000 * ms, false, ""},
		{"misspelled key", `{"pgha":{"failover_metod":"time"}}`, 3000 * ms, false, "pgha.failover_metod: unknown key: did you mean failover_method?"},
		{"misspelled section", `{"pgah":{"failover_method":"time"}}`, 3000 * ms, false, "pgah: unknown key: did you mean pgha?"},
		{"key of a newer version", `{"pgha":{"something_else":{"deep":1}}}`, 3000 * ms, false, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d, warnings := parseOK(t, tt.text)
			if d.FailoverTimeout != tt.failoverTimeout || d.FailoverByTimeOnly != tt.timeOnly {
				t.Errorf("got %s, time only %v, want %s, %v", d.FailoverTimeout, d.FailoverByTimeOnly, tt.failoverTimeout, tt.timeOnly)
			}
			switch {
			case tt.warning == "" && len(warnings) > 0, tt.warning != "" && len(warnings) != 1:
				t.Errorf("got warnings %v, want %q", warnings, tt.warning)
			case tt.warning != "" && !strings.HasPrefix(warnings[0].Error(), tt.warning):
				t.Errorf("got warning %q, want %q", warnings[0], tt.warning)
			}
			if d.FailoverTimeout < 300*ms || d.FailoverTimeout >= d.TTL/2 {
				t.Errorf("failover timeout %s is not below half of the ttl %s", d.FailoverTimeout, d.TTL)
			}
		})
	}
}

func TestParseDynamic_InvalidFailoverMethodIsRejected(t *testing.T) {
	for text, want := range map[string]string{
		`{"pgha":{"failover_method":"timer"}}`: `pgha.failover_method: "timer": expected quorum or time`,
		`{"pgha":{"failover_method":true}}`:    `pgha.failover_method: "true": expected quorum or time`,
		`{"pgha":{"failover_method":{}}}`:      `pgha.failover_method: a mapping: expected quorum or time`,
		`{"pgha":"time"}`:                      `pgha: "time": expected a mapping`,
	} {
		if _, _, err := ParseDynamic([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", text, err, want)
		}
	}
}

// The limit follows the ttl that applies while a member runs Patroni, and changing another setting does not modify this
// section.
func TestForPatroniPeers_FailoverSettings(t *testing.T) {
	d, _ := parseOK(t, `{"ttl":5,"pgha":{"failover_timeout":4}}`)
	if got := d.ForPatroniPeers(); d.FailoverTimeout != 2400*time.Millisecond || got.FailoverTimeout != 4*time.Second {
		t.Errorf("ttl 5: got %s; with a Patroni, ttl 20: got %s", d.FailoverTimeout, got.FailoverTimeout)
	}
	changed, different, err := Patch([]byte(`{"pgha":{"failover_method":"time","failover_timeout":"1s"},"ttl":10}`), map[string]any{
		"ttl": 20, "pgha": map[string]any{"failover_method": nil},
	})
	if diff := cmp.Diff(`{"pgha":{"failover_timeout":"1s"},"ttl":20}`, string(changed)); diff != "" || !different || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

// These settings are cluster-wide, because members with different values would disagree on when the primary is lost.
func TestLoad_LocalFailoverSettingsAreIgnored(t *testing.T) {
	c := localWith(t, "pgha: {failover_method: time, failover_timeout: 1}\n")
	if got := strings.Join(c.Ignored, "\n"); !strings.Contains(got, "pgha.failover_method: "+whyDynamic) || !strings.Contains(got, "pgha.failover_timeout: "+whyDynamic) {
		t.Errorf("got %q", got)
	}
}

func TestElectionTimeoutFor_FollowsFailoverTimeout(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ configured, failoverTimeout, want time.Duration }{
		{0, 700 * ms, 500 * ms}, {0, 3000 * ms, 500 * ms}, {0, 12000 * ms, 2000 * ms}, {800 * ms, 12000 * ms, 800 * ms},
	} {
		e := EmbeddedEtcd{HeartbeatInterval: 100 * ms, ElectionTimeout: c.configured}
		if got := e.ElectionTimeoutFor(Dynamic{FailoverTimeout: c.failoverTimeout}); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestParseDynamic_Maintenance(t *testing.T) {
	for _, tt := range []struct {
		section string
		want    Maintenance
		warning string
	}{
		{`{}`, Maintenance{}, ""},
		{`{"auto_restart":true}`, Maintenance{AutoRestart: true}, ""},
		{`{"prewarm":true}`, Maintenance{Prewarm: 15 * time.Second}, ""},
		{`{"prewarm":false}`, Maintenance{}, ""},
		{`{"prewarm":"1min"}`, Maintenance{Prewarm: time.Minute}, ""},
		{`{"prewarm":5}`, Maintenance{Prewarm: 5 * time.Second}, ""},
		{`{"prewarm":"1h"}`, Maintenance{}, "expected true, false or a number of seconds, from 0 to 90"},
	} {
		d, warnings, err := ParseDynamic([]byte(`{"pgha":` + tt.section + `}`))
		text := fmt.Sprint(warnings)
		if err != nil || d.Maintenance != tt.want || !strings.Contains(text, tt.warning) || tt.warning == "" && len(warnings) > 0 {
			t.Errorf("%s: got %+v, %s, %v; want %+v, %q", tt.section, d.Maintenance, text, err, tt.want, tt.warning)
		}
	}
}
