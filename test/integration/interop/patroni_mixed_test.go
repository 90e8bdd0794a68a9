//go:build integration && interop

package interop

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// leaderChange describes a switchover or, if crash is set, a failover after the leader's node is powered off.
type leaderChange struct {
	from, to string
	crash    bool
}

// TestPatroni_LeaderChangesInMixedCluster moves the leader role between all combinations of Patroni and pgha members,
// with synchronous replication and consumers of permanent slots.
func TestPatroni_LeaderChangesInMixedCluster(t *testing.T) {
	modes := []cluster.Mode{cluster.Synchronous}
	if supportsQuorum(t) {
		modes = append(modes, cluster.Quorum)
	}
	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{Parameters: map[string]any{"wal_level": "logical"}}
			o.Mode = mode
			s, _ := newPatroniScenario(t, o)
			s.WaitStable()
			restartUnder(s, s.Member("c"), s.Options.Agent)
			s.Options.Mode = cluster.AnyOne // nofailover members need not be synchronous standbys
			s.Patch(map[string]any{"slots": map[string]any{
				"archive": map[string]any{"type": "physical"},
				"feed":    map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"},
			}})
			first := s.WaitStable()
			s.WaitSlot(first, "feed", "NOT active") // Patroni creates the slot at the end of its next loop
			if first.Name != "a" {
				changeLeader(s, leaderChange{from: first.Name, to: "a"})
			}
			for _, next := range []leaderChange{
				{from: "a", to: "b"},
				{from: "b", to: "a", crash: true},
				{from: "a", to: "c"},
				{from: "c", to: "b", crash: true},
				{from: "b", to: "c", crash: true},
				{from: "c", to: "a"},
			} {
				s.Step(fmt.Sprintf("pgha on c: %+v", next), func(s *harness.Scenario) { changeLeader(s, next) })
			}
			restartUnder(s, s.Member("b"), s.Options.Agent)
			for _, next := range []leaderChange{{from: "a", to: "b"}, {from: "b", to: "c"}, {from: "c", to: "b", crash: true}} {
				s.Step(fmt.Sprintf("pgha on b and c: %+v", next), func(s *harness.Scenario) { changeLeader(s, next) })
			}
		})
	}
}

// changeLeader performs a leader change under write load.
func changeLeader(s *harness.Scenario, next leaderChange) {
	s.Helper()
	from, to := s.Member(next.from), s.Member(next.to)
	if now := s.WaitStable(); now != from {
		s.Fatalf("leader is %s, want %s", now.Name, from.Name)
	}
	third := s.Others(from, to)[0]
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(file map[string]any) { file["tags"] = map[string]any{"nofailover": m == third} }))
		s.Reload(m)
	}
	advanceFeed(s, from, to) // Patroni restarts PostgreSQL to copy the slot
	// A loop of Patroni that began during that restart may still choose the other standby.
	s.WaitPublishedRunning(to)
	running := time.Now().Unix()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, from.Name+" to begin a new loop", func(ctx context.Context) (bool, string) {
		status, err := from.Status(ctx)
		return err == nil && status.DCSLastSeen > running, fmt.Sprint(status, err)
	}))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "commits to wait for "+to.Name, func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "sync")
		return strings.Contains(text, fmt.Sprintf(`"sync_standby":%q`, to.Name)), fmt.Sprint(text, err)
	}))
	message := fmt.Sprintf("message for %s at %s", to.Name, time.Now().Format(time.TimeOnly))
	s.SQL(from, "SELECT pg_logical_emit_message(true, 'x', '"+message+"')")
	read := s.SQL(from, "SELECT end_lsn FROM pg_replication_slot_advance('archive', pg_current_wal_lsn())")
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	if next.crash {
		s.Must(from.Crash(s.Ctx))
	} else {
		s.Post("/switchover", map[string]any{"leader": from.Name, "candidate": to.Name}, http.StatusOK, "witched over")
	}
	successor, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, from)
	s.Must(err)
	if successor != to {
		s.Errorf("new leader is %s, want %s", successor.Name, to.Name)
	}
	s.Must(from.PowerOn(s.Ctx))
	s.WaitWritesOn(w, successor)
	if got := s.Outage(w, fault); !next.crash && got > s.Options.TTL {
		s.Errorf("writes were blocked for %s with a TTL of %s: the switchover waited for the lease to expire", got,
			s.Options.TTL)
	}
	s.CheckLedger(harness.NoLoss, fault, w, nil)
	if supportsQuorum(s.T) {
		s.WaitSlot(successor, "archive", "restart_lsn <= '"+read+"'")
	} else {
		s.WaitSlot(successor, "archive", "true") // older Patroni versions recreate the slot
	}
	if got := s.SQL(successor, readFeed); !strings.Contains(got, message) {
		s.Errorf("the logical slot consumer missed %q; got %q", message, got)
	}
}

// readFeed consumes the pending changes of the logical slot.
const readFeed = "SELECT string_agg(data, ' ') FROM pg_logical_slot_get_changes('feed', NULL, NULL) WHERE data LIKE 'message%'"

// advanceFeed consumes changes until the slot on the next leader has caught up and retains the WAL from that position.
func advanceFeed(s *harness.Scenario, from, to *cluster.Member) {
	s.Helper()
	begin := s.SQL(from, "SELECT pg_current_wal_lsn()")
	read := "0/0"
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the logical slot on "+to.Name+" to advance", func(ctx context.Context) (bool, string) {
		caughtUp, err := to.SQL(ctx, "SELECT restart_lsn >= '"+begin+"' FROM pg_replication_slots WHERE slot_name = 'feed' AND confirmed_flush_lsn >= '"+read+"'")
		if caughtUp == "f" || read == "0/0" {
			s.SQL(from, "CHECKPOINT") // logs a point from which decoding can restart
			s.SQL(from, readFeed)
			read = s.SQL(from, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'feed'")
		}
		return caughtUp == "t", fmt.Sprint(caughtUp, err)
	}))
}
