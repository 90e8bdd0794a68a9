//go:build integration && upgrades

package integration

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// newPooledScenario starts a cluster on the previous version with one pooler, and creates the table for writeThroughPooler.
func newPooledScenario(t *testing.T, names ...string) *scenario {
	t.Helper()
	o := poolerOptions()
	o.Names, o.Poolers, o.PostgresBin = names, 1, majorBin(t, previousMajor)
	s := newScenario(t, o)
	s.must(s.StartPoolers(s.ctx))
	s.sql(s.waitStable(), "CREATE TABLE pooled (id int); GRANT ALL ON pooled TO "+cluster.AppUser)
	return s
}

// writeThroughPooler inserts rows on one connection while change runs, and returns the longest time that one took. No
// insert may fail, and no row may be missing afterwards.
func (s *scenario) writeThroughPooler(change func()) (longest time.Duration) {
	s.Helper()
	s.sql(s.waitStable(), "TRUNCATE pooled")
	conn, err := s.Poolers[0].Connect(s.ctx, s.Poolers[0].DSN())
	s.must(err)
	defer conn.Close(s.ctx)
	running, stop := context.WithCancel(s.ctx)
	defer stop()
	rows, done := 0, make(chan error, 1)
	go func() {
		for tick := time.Tick(50 * time.Millisecond); ; <-tick {
			last, started := running.Err() != nil, time.Now()
			if _, err := conn.PgConn().Exec(s.ctx, "INSERT INTO pooled VALUES (1)").ReadAll(); err != nil {
				done <- err
				return
			}
			if rows, longest = rows+1, max(longest, time.Since(started)); last {
				done <- nil
				return
			}
		}
	}()
	change()
	stop()
	if err := <-done; err != nil {
		s.Fatalf("a pooled client got an error after %d rows: %v\n%s", rows, err, s.Dump(s.ctx))
	}
	if got := s.sql(s.waitSettled(), "SELECT count(*)::text FROM pooled"); got != strconv.Itoa(rows) {
		s.Errorf("%s rows exist, but %d were acknowledged", got, rows)
	}
	return longest
}

func TestMajorUpgrade_PooledClientSeesNoError(t *testing.T) {
	t.Parallel()
	s := newPooledScenario(t, "a", "b")
	s.writeThroughPooler(func() { s.upgradeSucceeds("--to " + newestMajor + " --force") })
	s.waitVersion(newestMajor)
}
