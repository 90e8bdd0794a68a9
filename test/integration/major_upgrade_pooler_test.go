//go:build integration && upgrades

package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// newPooledScenario starts a cluster on the previous version with one pooler, and creates the table for writeThroughPooler.
func newPooledScenario(t *testing.T) *scenario {
	t.Helper()
	o := poolerOptions()
	o.Poolers = 1
	o.PostgresBin = majorBin(t, previousMajor)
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
	rows, longest := s.insertThroughPooler(change)
	if got := s.sql(s.waitSettled(), "SELECT count(*)::text FROM pooled"); got != strconv.Itoa(rows) {
		s.Errorf("%s rows exist, but %d were acknowledged", got, rows)
	}
	return longest
}

// insertThroughPooler is like writeThroughPooler, but does not check the table.
func (s *scenario) insertThroughPooler(change func()) (rows int, longest time.Duration) {
	s.Helper()
	conn, err := s.Poolers[0].Connect(s.ctx, s.Poolers[0].DSN())
	s.must(err)
	defer conn.Close(s.ctx)
	running, stop := context.WithCancel(s.ctx)
	defer stop()
	done := make(chan error, 1)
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
	return rows, longest
}

// PgBouncer's timeouts are shorter than the outage, both for a connected client and for one that logs in during it.
func TestMajorUpgrade_PooledClientSeesNoError(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second
	o := poolerOptions()
	o.Poolers = 1
	s := newUpgradeScenario(t, previousMajor, newestMajor, o)
	s.must(s.StartPoolers(s.ctx))
	s.sql(s.waitStable(), "CREATE TABLE pooled (id int); GRANT ALL ON pooled TO "+cluster.AppUser)
	p, settings := s.Poolers[0], []string{"query_wait_timeout", "client_login_timeout", "query_timeout"}
	console, err := p.Connect(s.ctx, p.ConsoleDSN())
	s.must(err)
	defer console.Close(s.ctx)
	for _, name := range settings {
		s.must(console.PgConn().Exec(s.ctx, fmt.Sprintf("SET %s = %.0f", name, timeout.Seconds())).Close())
	}
	s.writeThroughPooler(func() {
		s.hold("moved")
		s.upgradeSucceeds("--to " + newestMajor + " --force --no-wait")
		s.waitHeld("moved")
		login := make(chan error, 1)
		go func() {
			conn, err := p.Connect(s.ctx, p.DSN()+" connect_timeout=600")
			if err == nil {
				err = errors.Join(conn.Ping(s.ctx), conn.Close(s.ctx))
			}
			login <- err
		}()
		s.must(s.Holds(s.ctx, timeout+time.Second, "the new client waits", func(context.Context) (bool, string) {
			return len(login) == 0, "it has got a response"
		}))
		s.release("moved")
		s.must(<-login)
		s.waitVersion(newestMajor)
	})
	results, err := console.PgConn().Exec(s.ctx, "SHOW CONFIG").ReadAll()
	s.must(err)
	for _, row := range results[0].Rows {
		if got, _ := strconv.ParseFloat(string(row[1]), 64); slices.Contains(settings, string(row[0])) && got != timeout.Seconds() {
			t.Errorf("%s is %s after the upgrade", row[0], row[1])
		}
	}
}

func TestMajorUpgrade_PooledClientSurvivesRevert(t *testing.T) {
	t.Parallel()
	s := newPooledScenario(t)
	earlier, _ := s.insertThroughPooler(func() { s.upgradeSucceeds("--to " + newestMajor + " --force --keep-standby") })
	rows, longest := s.insertThroughPooler(func() {
		if out := s.upgradeSucceeds("revert --force"); !strings.Contains(out, "wait for the first standby, roughly") {
			t.Errorf("the revert does not predict the wait for a standby:\n%s", out)
		}
	})
	t.Logf("the client waited %s", longest)
	s.waitQuery(s.waitVersion(previousMajor), fmt.Sprintf("SELECT count(*) BETWEEN 1 AND %d FROM pooled", earlier+rows-2), "true")
	s.waitUnprotected()
	s.checkStandbyData()
}
