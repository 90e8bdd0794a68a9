package journal

import (
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

func newObservedTracker(now *election.Instant) (t *Tracker, logs *observer.ObservedLogs, changes *int) {
	core, logs := observer.New(zap.InfoLevel)
	changes = new(int)
	return NewTracker(zap.New(core), func() election.Instant { return *now }, func() { *changes++ }), logs, changes
}

func TestSetProblems_NewMeasurementIsNotLoggedAgain(t *testing.T) {
	tracker, logs, changes := newObservedTracker(new(election.Instant))
	full := problem.New(problem.DiskFull, "the file system of /data is full")
	tracker.SetProblems("disk", full.WithField("free_bytes", 2))
	tracker.SetProblems("disk", full.WithField("free_bytes", 1))
	if got := tracker.Problems(); len(got) != 1 || got[0].Fields["free_bytes"] != 1 {
		t.Errorf("got %+v, want the latest measurement", got)
	}
	lines := logs.All()
	if len(lines) != 1 || *changes != 1 || lines[0].Message != "disk is full" ||
		lines[0].ContextMap()["code"] != "disk_full" {
		t.Errorf("got %d changes and the log %v, want one of each", *changes, lines)
	}
}

func TestExpire_ClearsOnlySourcesWhoseConditionEnded(t *testing.T) {
	tracker, _, _ := newObservedTracker(new(election.Instant))
	p := problem.New(problem.DiskFull, "full")
	tracker.SetProblems("unconditional", p)
	tracker.SetProblemsWhile("running", func(v *election.View) bool { return !v.Stopping }, p)
	if tracker.Expire(&election.View{}); !tracker.Has("running") {
		t.Error("source was cleared although its condition holds")
	}
	if tracker.Expire(&election.View{Stopping: true}); tracker.Has("running") || !tracker.Has("unconditional") {
		t.Errorf("got %+v, want only the unconditional source", tracker.Problems())
	}
}

func TestReportEvent_IsListedOnceUntilItExpires(t *testing.T) {
	var now election.Instant
	tracker, _, _ := newObservedTracker(&now)
	for range 2 {
		tracker.ReportEvent("callback.failed", problem.New(problem.ScriptFailed, "on_start failed"))
	}
	for at, want := range map[election.Instant]int{eventLifetime - 1: 1, eventLifetime: 0} {
		if now = at; len(tracker.Problems()) != want {
			t.Errorf("after %s: got %+v, want %d problems", at, tracker.Problems(), want)
		}
	}
}

func TestResolve_EndsOnlyTheNamedEvents(t *testing.T) {
	var now election.Instant
	tracker, _, _ := newObservedTracker(&now)
	tracker.ReportEvent("restart.refused", problem.New(problem.RequestFailed, "restart refused"))
	tracker.ReportEvent("callback.failed", problem.New(problem.ScriptFailed, "on_start failed"))
	tracker.Resolve("restart.refused")
	if got := tracker.Problems(); len(got) != 1 || got[0].Code != problem.ScriptFailed {
		t.Errorf("got %+v", got)
	}
}
