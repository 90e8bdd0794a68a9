package server

import (
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

func TestSuspectsGap_UnlessThisServerArchivedTheWAL(t *testing.T) {
	for name, tc := range map[string]struct {
		before archivePosition
		want   bool
	}{
		"never led":                       {archivePosition{}, true},
		"has followed another primary":    {archivePosition{timeline: 2}, true},
		"returns after a failed handover": {archivePosition{timeline: 3}, false},
		"never had the WAL":               {archivePosition{timeline: 3, inherited: postgres.Inherited{From: 32}}, true},
	} {
		if got := tc.before.suspectsGap(3, 16, 32); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}

func TestGapWork_ReportsWhatItCannotRefute(t *testing.T) {
	for name, restore := range map[string]string{"no restore_command": "", "no server": "true"} {
		pg, _ := agenttest.OnDisk(t, nil)
		settings, now := &Settings{}, time.Duration(0)
		settings.Effective.RecoveryConf = map[string]string{"restore_command": restore}
		s := &Server{
			pg: pg, facts: newFacts(), serverFiles: &serverFiles{settings: func() *Settings { return settings }},
			Tracker: journal.NewTracker(zap.NewNop(), func() time.Duration { return now }, func() {}),
		}
		s.facts.suspectedGaps = []walGap{{16, 32, gapLifetime}}
		err := s.gapWork(&election.View{})(t.Context())
		if got := s.Tracker.Problems(); len(got) != 1 || !strings.Contains(got[0].Summary, "from 0/10 to 0/20") {
			t.Errorf("%s: got %v after the error %v", name, got, err)
		}
		now = gapLifetime
		err = s.gapWork(&election.View{})(t.Context())
		if got := s.Tracker.Problems(); len(got) != 0 || s.gapWork(&election.View{}) != nil {
			t.Errorf("%s: the gap has not expired: %v (error: %v)", name, got, err)
		}
	}
}
