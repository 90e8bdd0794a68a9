package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/election"
)

func TestPrunePreserved(t *testing.T) {
	const preserved = "data.pgha/preserved/"
	pg, dir := agenttest.OnDisk(t, map[string]string{
		preserved + "20260101T000000.000Z-replaced/PG_VERSION": "17", preserved + "20260102T000000.000Z-replaced/PG_VERSION": "17",
		preserved + "20260103T000000.000Z-replaced/PG_VERSION": "17", preserved + "notes/my.txt": "mine",
	})
	s := &serverData{Tracker: agenttest.Tracker(), pg: pg, metrics: noMetrics{}}
	if err := s.prunePreserved(t.Context()); err != nil {
		t.Fatal(err)
	}
	for name, stays := range map[string]bool{"20260101T000000.000Z-replaced": false, "20260103T000000.000Z-replaced": true, "notes": true} {
		if _, err := os.Stat(filepath.Join(dir, preserved, name)); (err == nil) != stays {
			t.Errorf("%s: %v, want it to stay: %t", name, err, stays)
		}
	}
	if rule := agenttest.FirstRule(s.Tracker); !strings.HasPrefix(rule, "preserved.") {
		t.Errorf("journal has rule %q", rule)
	}
	*s.Journal = journal.Journal{}
	if err := s.removePreserved(surplusFor(dir, "20260103T000000.000Z-replaced")); err == nil || agenttest.FirstRule(s.Tracker) != "" {
		t.Errorf("the guard allowed removing the newest entry: %v", err)
	}
}

func TestPrunePreserved_RemovesTornWALAfterWeek(t *testing.T) {
	const segment = "000000020000000000000003"
	pg, dir := agenttest.OnDisk(t, map[string]string{
		"data.pgha/torn_wal/" + segment: "x", "data/pg_wal/" + segment + ".torn": "x", "data/pg_wal/" + segment: "x", "data.pgha/torn_wal/notes/my.txt": "mine",
	})
	moved := time.Now()
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		s := &serverData{Tracker: agenttest.Tracker(), pg: pg, metrics: noMetrics{}}
		s.Log = zap.New(core)
		leftAfter := func(days time.Duration) []string {
			<-time.After(time.Until(moved.Add(days * 24 * time.Hour)))
			if err := s.prunePreserved(t.Context()); err != nil {
				t.Fatal(err)
			}
			left, _ := filepath.Glob(filepath.Join(dir, "*/*_wal/*"))
			return left
		}
		if left := leftAfter(6); len(left) != 4 || logs.Len() != 0 {
			t.Errorf("after six days: left %q, logged %v", left, logs.All())
		}
		if err := s.removePreserved(election.Removal{Paths: []string{filepath.Join(dir, "data.pgha/torn_wal", segment)}}); err == nil {
			t.Error("the guard allowed an early removal")
		}
		left := leftAfter(8)
		if len(left) != 2 || filepath.Base(left[0]) != segment || filepath.Base(left[1]) != "notes" {
			t.Errorf("after eight days: left %q", left)
		}
		if agenttest.FirstRule(s.Tracker) != "preserved.torn" || logs.FilterField(zap.String("rule", "preserved.torn")).Len() != 1 {
			t.Errorf("journal has rule %q, logged %v", agenttest.FirstRule(s.Tracker), logs.All())
		}
	})
}

func surplusFor(dir, name string) election.Removal {
	return election.Removal{Paths: []string{filepath.Join(dir, "data.pgha/preserved", name)}}
}

// An unfinished clone is removed. A directory that may contain user data is preserved.
func TestClearPartial(t *testing.T) {
	for name, r := range map[string]struct {
		mark   string
		rule   string
		keptAs string // the reason in the name of the preserved directory
	}{
		"a clone":                     {mark: `{"operation":"clone"}`, rule: "space.unfinished"},
		"a rewind":                    {mark: `{"operation":"rewind"}`, keptAs: "replaced"},
		"a rewind that loses nothing": {mark: `{"operation":"rewind","redundant":true}`, keptAs: "nothing-lost"},
	} {
		t.Run(name, func(t *testing.T) {
			files := map[string]string{"data/base/1": "x", "data/PG_VERSION": "17"}
			if r.mark != "" {
				files["data.pgha/unfinished.json"] = r.mark
			}
			pg, dir := agenttest.OnDisk(t, files)
			s := &serverData{Tracker: agenttest.Tracker(), pg: pg}
			if err := s.clearPartial(); err != nil {
				t.Fatal(err)
			}
			left, _ := filepath.Glob(filepath.Join(dir, "data/*"))
			kept, _ := filepath.Glob(filepath.Join(dir, "data.pgha/preserved/*-"+r.keptAs))
			if len(left) != 0 || (len(kept) == 1) != (r.keptAs != "") || agenttest.FirstRule(s.Tracker) != r.rule {
				t.Errorf("left %v, kept %v, rule %q", left, kept, agenttest.FirstRule(s.Tracker))
			}
		})
	}
}
