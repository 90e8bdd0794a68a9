//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestLifeWithASubscriber(t *testing.T) {
	t.Parallel()
	o := subscribed(t)
	o.TTL = 4 * time.Second
	begin(t, o).keepsSubscriber(false)
}

// subscribed are options for a cluster whose changes somebody reads.
func subscribed(t *testing.T) cluster.Options {
	t.Helper()
	o := cluster.Options{HAProxy: true, TTL: 8 * time.Second, Parameters: map[string]any{"wal_level": "logical"}}
	if err := o.SetMode(cluster.Quorum); err != nil {
		t.Fatal(err)
	}
	return o
}

// keepsSubscriber has a logical subscriber and a reader of changes go on from each primary to the next one. $PGHA_ROUNDS is how often it hands over,
// and how often it dies. copied: PostgreSQL copies the slots to the standbys, and not pgha.
func (s *story) keepsSubscriber(copied bool) {
	t := s.T
	rounds, err := strconv.Atoi(os.Getenv("PGHA_ROUNDS"))
	if err != nil {
		rounds = 2
	}
	w := s.load(cluster.WriterOptions{})
	everywhere := s.consumerSlots(copied)
	first, err := strconv.ParseInt(s.sql(s.settle(), "SELECT max(id) FROM ledger"), 10, 64)
	s.ok(err)
	changes, soFar := s.readChanges("reader")
	confirmed := map[int]int64{} // by how many rows the reader had: the id up to which every member's slot was then
	sub := pgtest.Start(t)
	sub.SQL(t, "CREATE TABLE ledger (id bigint PRIMARY KEY, at timestamptz)")
	sub.SQL(t, "CREATE SUBSCRIPTION feed CONNECTION '"+s.ProxyDSN()+"' PUBLICATION feed WITH (create_slot = false)")
	for i := range rounds {
		for _, dies := range []bool{false, true} { // whoever made the slot hands over first
			old := s.settle()
			everywhere()
			id := s.confirmedEverywhere(old)
			confirmed[len(soFar())] = id
			if dies {
				s.ok(old.PowerOff(s.ctx))
			} else {
				s.post("/switchover", map[string]any{"leader": old.Name}, 200, "witched over")
			}
			next, err := s.WaitPrimary(s.ctx, promoteTime, old)
			s.ok(err)
			s.ok(w.WaitAcks(s.ctx, 25, noticeTime))
			if copied {
				s.ok(old.PowerOn(s.ctx)) // consumers get what all standbys have
			}
			newest := s.sql(next, "SELECT max(id) FROM ledger")
			s.ok(s.WaitFor(s.ctx, healTime, fmt.Sprintf("round %d: news of %s", i+1, next.Name), func(ctx context.Context) (bool, string) {
				got, err := pgtest.Query(ctx, sub.DSN(), "SELECT max(id) >= "+newest+" FROM ledger")
				return err == nil && got == "t", fmt.Sprintf("%s, %v\n%s", got, err, sub.Log())
			}))
			s.slot(next, "reader", "confirmed_flush_lsn > '"+s.sql(next, "SELECT pg_current_wal_lsn()")+"'")
			s.ok(old.PowerOn(s.ctx))
		}
	}
	w.Stop()
	last := s.settle()
	rows, end := s.sql(last, "SELECT json_agg(id) FROM ledger"), s.sql(last, "SELECT pg_logical_emit_message(true, 'the', 'end')")
	s.slot(last, "feed", "confirmed_flush_lsn > '"+end+"'")
	s.slot(last, "reader", "confirmed_flush_lsn > '"+end+"'")
	got, err := pgtest.Query(s.ctx, sub.DSN(), "SELECT json_agg(id) FROM ledger")
	s.ok(err)
	subscriber, reader := s.compare(s.numbers(got), s.numbers(rows), 0), s.compare(changes(), s.numbers(rows), first)
	t.Logf("%d changes of the primary\nsubscriber: %s\nreader: %s", 2*rounds, subscriber, reader)
	// Before PostgreSQL 17 both get what no standby has yet. If the primary dies then, the subscriber, who knows where it was, goes on from there.
	if len(reader.missed) > 0 || len(subscriber.missed) > 0 && len(subscriber.gone) == 0 || copied && len(subscriber.gone)+len(reader.gone) > 0 {
		t.Errorf("somebody missed rows, or has some that are gone\n%s", s.Dump(s.ctx))
	}
	for had, id := range confirmed {
		if again := slices.Min(soFar()[had:]); again <= id {
			t.Errorf("the reader got row %d again, though every slot was past row %d", again, id)
		}
	}
	s.judge(nothingLost, 0, w, nil)
}

// confirmedEverywhere waits until the reader's slot is past the newest row on every member, and returns its id. What is older PostgreSQL does
// not send again.
func (s *story) confirmedEverywhere(primary *cluster.Member) int64 {
	s.Helper()
	id, err := strconv.ParseInt(s.sql(primary, "SELECT max(id) FROM ledger"), 10, 64)
	s.ok(err)
	at := s.sql(primary, "SELECT pg_current_wal_lsn()")
	for _, m := range s.Members {
		s.slot(m, "reader", "confirmed_flush_lsn > '"+at+"'")
	}
	return id
}

// consumerSlots makes a slot for a subscriber and one for a reader of changes. The result waits until every member has both.
func (s *story) consumerSlots(copied bool) (everywhere func()) {
	s.Helper()
	primary, there := s.settle(), ""
	s.sql(primary, "CREATE PUBLICATION feed FOR TABLE ledger") // before the slot, from which on PostgreSQL looks for it
	everywhere = func() {
		s.Helper()
		for _, m := range s.Members { // PostgreSQL looks for what to copy twice a minute
			s.ok(s.WaitFor(s.ctx, healTime, "the slots on "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE "+there+"slot_name IN ('feed', 'reader')")
				return err == nil && n == "2", fmt.Sprint(n, err)
			}))
		}
	}
	if copied { // that begins when somebody reads by them
		s.sql(primary, "SELECT pg_create_logical_replication_slot('feed', 'pgoutput', failover => true)")
		s.sql(primary, "SELECT pg_create_logical_replication_slot('reader', 'test_decoding', failover => true)")
		there = "failover AND (synced OR NOT pg_is_in_recovery()) AND NOT temporary AND "
		return everywhere
	}
	s.patch(map[string]any{"slots": map[string]any{
		"feed":   map[string]any{"type": "logical", "database": "postgres", "plugin": "pgoutput"},
		"reader": map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"},
	}})
	everywhere()
	return everywhere
}

// readChanges has pg_recvlogical read by a slot from whoever is primary, and starts it again whenever it ends. It goes on from where the slot is, and
// not, as a subscriber does, from where it was itself. The results are the ids of the rows; all ends it first.
func (s *story) readChanges(slot string) (all, soFar func() []int64) {
	file, done := filepath.Join(s.TempDir(), "changes"), make(chan struct{})
	ctx, stop := context.WithCancel(s.ctx)
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			// an error is that of a server that ended, or of the end
			_ = exec.CommandContext(ctx, filepath.Join(postgresBin, "pg_recvlogical"), "--start", "--no-loop", "--slot", slot, "-d", s.ProxyDSN(),
				"--status-interval", "1", "--fsync-interval", "1", "--file", file).Run()
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
	}()
	end := func() { stop(); <-done }
	s.Cleanup(end)
	soFar = func() []int64 {
		text, err := os.ReadFile(file)
		s.ok(err)
		var ids []string
		for _, id := range regexp.MustCompile(`INSERT: id\[bigint\]:(\d+) `).FindAllStringSubmatch(string(text), -1) {
			ids = append(ids, id[1])
		}
		return s.numbers("[" + strings.Join(ids, ",") + "]")
	}
	return func() []int64 { end(); return soFar() }, soFar
}

// numbers reads a list in JSON.
func (s *story) numbers(list string) (ids []int64) {
	s.ok(json.Unmarshal([]byte(list), &ids))
	return ids
}

// consumed is what somebody got of the rows there are: what not, what besides, and how many again, at once at most.
type consumed struct {
	rows, again, atOnce int
	missed, gone        []int64
}

func (c consumed) String() string {
	return fmt.Sprintf("%d rows, %d of them again, at most %d at once; missed %v, has %v that are gone", c.rows, c.again, c.atOnce, c.missed, c.gone)
}

// compare takes lists of ids. Rows up to the first id need not be there.
func (s *story) compare(ids, rows []int64, first int64) (c consumed) {
	there, seen, run := map[int64]bool{}, map[int64]bool{}, 0
	for _, id := range rows {
		there[id] = true
	}
	for _, id := range ids {
		if run++; !seen[id] {
			run = 0
		}
		if run > 0 {
			c.again++
		} else if !there[id] {
			c.gone = append(c.gone, id)
		}
		seen[id], c.atOnce = true, max(c.atOnce, run)
	}
	for _, id := range rows {
		if id > first && !seen[id] {
			c.missed = append(c.missed, id)
		}
	}
	c.rows = len(ids)
	return c
}
