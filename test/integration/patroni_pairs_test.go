//go:build integration && interop

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// leaderChange describes a switchover or, if crash is set, a failover after the leader's node is powered off.
type turn struct {
	from, to string
	dies     bool
}

// TestPatroni_LeaderChangesInMixedCluster moves the leader role between all combinations of Patroni and pgha members,
// with synchronous replication and consumers of permanent slots.
func TestPatroni_LeaderChangesInMixedCluster(t *testing.T) {
	modes := []cluster.Mode{cluster.Synchronous}
	if knowsQuorum(t) {
		modes = append(modes, cluster.Quorum)
	}
	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{Parameters: map[string]any{"wal_level": "logical"}}
			if err := o.SetMode(mode); err != nil {
				t.Fatal(err)
			}
			s, _ := underPatroni(t, o)
			s.settle()
			s.runBy(s.Member("c"), s.Options.Agent)
			s.Options.Mode = cluster.AnyOne // nofailover members need not be synchronous standbys
			s.patch(map[string]any{"slots": map[string]any{
				"archive": map[string]any{"type": "physical"},
				"feed":    map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"},
			}})
			first := s.settle()
			s.slot(first, "feed", "NOT active") // Patroni creates the slot at the end of its next loop
			if first.Name != "a" {
				s.takesOver(turn{from: first.Name, to: "a"})
			}
			for _, next := range []turn{
				{from: "a", to: "b"},
				{from: "b", to: "a", dies: true},
				{from: "a", to: "c"},
				{from: "c", to: "b", dies: true},
				{from: "b", to: "c", dies: true},
				{from: "c", to: "a"},
			} {
				s.chapter(fmt.Sprintf("pgha on c: %+v", next), func(s *story) { s.takesOver(next) })
			}
			s.runBy(s.Member("b"), s.Options.Agent)
			for _, next := range []turn{{from: "a", to: "b"}, {from: "b", to: "c"}, {from: "c", to: "b", dies: true}} {
				s.chapter(fmt.Sprintf("pgha on b and c: %+v", next), func(s *story) { s.takesOver(next) })
			}
		})
	}
}

// changeLeader performs a leader change under write load.
func (s *story) takesOver(next turn) {
	s.Helper()
	from, to := s.Member(next.from), s.Member(next.to)
	if now := s.settle(); now != from {
		s.Fatalf("leader is %s, want %s", now.Name, from.Name)
	}
	third := s.Others(from, to)[0]
	for _, m := range s.Members {
		s.ok(m.Reconfigure(func(file map[string]any) { file["tags"] = map[string]any{"nofailover": m == third} }))
		s.reload(m)
	}
	s.readsOn(from, to) // Patroni restarts PostgreSQL to copy the slot
	s.ok(s.WaitFor(s.ctx, healTime, "commits to wait for "+to.Name, func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "sync")
		return strings.Contains(text, fmt.Sprintf(`"sync_standby":%q`, to.Name)), fmt.Sprint(text, err)
	}))
	news := fmt.Sprintf("message for %s at %s", to.Name, time.Now().Format(time.TimeOnly))
	s.sql(from, "SELECT pg_logical_emit_message(true, 'x', '"+news+"')")
	read := s.sql(from, "SELECT end_lsn FROM pg_replication_slot_advance('archive', pg_current_wal_lsn())")
	w := s.load(cluster.WriterOptions{})
	fault := cluster.Mono()
	if next.dies {
		s.ok(from.PowerOff(s.ctx))
	} else {
		s.published(to)
		s.post("/switchover", map[string]any{"leader": from.Name, "candidate": to.Name}, http.StatusOK, "witched over")
	}
	successor, err := s.WaitPrimary(s.ctx, healTime, from)
	s.ok(err)
	if successor != to {
		s.Errorf("new leader is %s, want %s", successor.Name, to.Name)
	}
	s.ok(from.PowerOn(s.ctx))
	s.resumed(w, successor)
	if got := s.outage(w, fault); !next.dies && got > s.Options.TTL {
		s.Errorf("writes were blocked for %s with a TTL of %s: the switchover waited for the lease to expire", got, s.Options.TTL)
	}
	s.judge(nothingLost, fault, w, nil)
	if knowsQuorum(s.T) {
		s.slot(successor, "archive", "restart_lsn <= '"+read+"'")
	} else {
		s.slot(successor, "archive", "true") // older Patroni versions recreate the slot
	}
	if got := s.sql(successor, readFeed); !strings.Contains(got, news) {
		s.Errorf("the logical slot consumer missed %q; got %q", news, got)
	}
}

// readFeed consumes the pending changes of the logical slot.
const readFeed = "SELECT string_agg(data, ' ') FROM pg_logical_slot_get_changes('feed', NULL, NULL) WHERE data LIKE 'message%'"

// advanceFeed consumes changes until the slot on the next leader has caught up and retains the WAL from that position.
func (s *story) readsOn(from, to *cluster.Member) {
	s.Helper()
	begin := s.sql(from, "SELECT pg_current_wal_lsn()")
	read := "0/0"
	s.ok(s.WaitFor(s.ctx, healTime, "the logical slot on "+to.Name+" to advance", func(ctx context.Context) (bool, string) {
		there, err := to.SQL(ctx, "SELECT restart_lsn >= '"+begin+"' FROM pg_replication_slots WHERE slot_name = 'feed' AND confirmed_flush_lsn >= '"+read+"'")
		if there == "f" || read == "0/0" {
			s.sql(from, "CHECKPOINT") // logs a point from which decoding can restart
			s.sql(from, readFeed)
			read = s.sql(from, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'feed'")
		}
		return there == "t", fmt.Sprint(there, err)
	}))
}
