package member

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A restarted primary shows unconfirmed rows. It fails its health check until they are confirmed.
func TestEarlierCommits_WaitsForStandbys(t *testing.T) {
	setting := func(wait int) pgstate.LocalSync {
		return pgstate.LocalSync{Known: true, Setting: pgstate.SyncSetting{Any: true, Wait: wait, Names: []string{"b", "c"}}}
	}
	at := func(name string, lsn pgstate.LSN) election.Walsender {
		return election.Walsender{Name: name, State: "streaming", LSN: lsn}
	}
	o := postgres.Observation{Role: pgstate.RolePrimary, StartTime: time.Unix(100, 0), CheckpointerPID: 7, FlushLSN: 500}
	var g earlierCommits
	observe := func(s pgstate.LocalSync, senders ...election.Walsender) bool {
		return g.observe(&o, &election.Local{Sync: s, Walsenders: senders}, true)
	}
	if observe(setting(1)) {
		t.Error("open without a standby")
	}
	if observe(setting(1), at("b", 499)) {
		t.Error("open although the standby lacks the end of the WAL")
	}
	if observe(setting(1), at("x", 900)) {
		t.Error("opened by a standby that commits do not wait for")
	}
	if observe(setting(2), at("b", 499), at("b", 900), at("B", 900)) {
		t.Error("one standby, connected twice, counts for two")
	}
	if !observe(setting(1), at("b", 500)) {
		t.Error("closed although the standby has all WAL")
	}
	if !observe(setting(1)) {
		t.Error("closed again without a restart")
	}
	o.StartTime = o.StartTime.Add(time.Hour)
	if observe(setting(1)) {
		t.Error("open after a restart, before any confirmation")
	}
	if !observe(setting(1), at("b", 900)) {
		t.Error("closed after a restart that was confirmed")
	}
	o.CheckpointerPID = 8
	if observe(setting(1)) {
		t.Error("open after a backend crash, before any confirmation")
	}
	if observe(pgstate.LocalSync{}, at("b", 900)) {
		t.Error("open although synchronous_standby_names is unknown")
	}
	if observe(pgstate.LocalSync{Known: true, Foreign: true}) {
		t.Error("opened by a setting that is not pgha's")
	}
	if !observe(pgstate.LocalSync{Known: true}) {
		t.Error("closed although commits wait for no standby")
	}
	if l := (election.Local{Sync: setting(1)}); !(&earlierCommits{}).observe(&o, &l, false) {
		t.Error("closed in asynchronous mode")
	}
}

// A new agent has not read the synchronous mode yet, so its first observation must not settle the commits.
func TestEarlierCommits_WaitsForStore(t *testing.T) {
	m, _, _ := lone(t)
	seen := Observation{Postmaster: 7, Response: &postgres.Observation{Role: pgstate.RolePrimary, StartTime: time.Unix(9, 0), FlushLSN: 500}}
	seen.Server, seen.Role = election.ServerRunning, pgstate.RolePrimary
	if m.facts.noteResponse(&seen); m.facts.earlierCommits.settled {
		t.Error("open before the store was read")
	}
	m.facts.Known.Seen = true
	if m.facts.noteResponse(&seen); !m.facts.earlierCommits.settled {
		t.Error("closed in asynchronous mode")
	}
}
