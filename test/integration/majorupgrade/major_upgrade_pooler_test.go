//go:build integration && upgrades

package majorupgrade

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
	"github.com/pgha/pgha/test/integration/harness"
)

// newPooledScenario starts a cluster on the previous version with one pooler, and creates the table for writeThroughPooler.
func newPooledScenario(t *testing.T) *harness.Scenario {
	t.Helper()
	o := harness.PoolerOptions()
	o.Poolers = 1
	o.PostgresBin = majorBin(t, previousMajor)
	s := harness.New(t, o)
	s.Must(s.StartPoolers(s.Ctx))
	s.SQL(s.WaitStable(), "CREATE TABLE pooled (id int); GRANT ALL ON pooled TO "+cluster.AppUser)
	return s
}

// writeThroughPooler inserts rows on one connection while change runs, and returns the longest time that one took. No
// insert may fail, and no row may be missing afterwards.
func writeThroughPooler(s *harness.Scenario, change func()) (longest time.Duration) {
	s.Helper()
	s.SQL(s.WaitStable(), "TRUNCATE pooled")
	rows, longest := insertThroughPooler(s, change)
	if got := s.SQL(waitSettled(s), "SELECT count(*)::text FROM pooled"); got != strconv.Itoa(rows) {
		s.Errorf("UNSAFE: %s rows exist, but %d were acknowledged", got, rows)
	}
	return longest
}

// insertThroughPooler is like writeThroughPooler, but does not check the table.
func insertThroughPooler(s *harness.Scenario, change func()) (rows int, longest time.Duration) {
	s.Helper()
	conn, err := s.Poolers[0].Connect(s.Ctx, s.Poolers[0].DSN())
	s.Must(err)
	defer conn.Close(s.Ctx)
	running, stop := context.WithCancel(s.Ctx)
	defer stop()
	done := make(chan error, 1)
	go func() {
		for tick := time.Tick(50 * time.Millisecond); ; <-tick {
			last, started := running.Err() != nil, time.Now()
			if _, err := conn.PgConn().Exec(s.Ctx, "INSERT INTO pooled VALUES (1)").ReadAll(); err != nil {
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
		s.Fatalf("a pooled client got an error after %d rows: %v\n%s", rows, err, s.Dump(s.Ctx))
	}
	return rows, longest
}

// PgBouncer's timeouts are shorter than the outage, both for a connected client and for one that logs in during it.
func TestMajorUpgrade_PooledClientSeesNoError(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second
	o := harness.PoolerOptions()
	o.Poolers = 1
	s := newUpgradeScenario(t, previousMajor, newestMajor, o)
	s.Must(s.StartPoolers(s.Ctx))
	s.SQL(s.WaitStable(), "CREATE TABLE pooled (id int); GRANT ALL ON pooled TO "+cluster.AppUser)
	p, settings := s.Poolers[0], []string{"query_wait_timeout", "client_login_timeout", "query_timeout"}
	console, err := p.Connect(s.Ctx, p.ConsoleDSN())
	s.Must(err)
	defer console.Close(s.Ctx)
	for _, name := range settings {
		s.Must(console.PgConn().Exec(s.Ctx, fmt.Sprintf("SET %s = %.0f", name, timeout.Seconds())).Close())
	}
	writeThroughPooler(s.Scenario, func() {
		s.hold("moved")
		upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --no-wait")
		s.waitHeld("moved")
		login := make(chan error, 1)
		go func() {
			conn, err := p.Connect(s.Ctx, p.DSN()+" connect_timeout=600")
			if err == nil {
				err = errors.Join(conn.Ping(s.Ctx), conn.Close(s.Ctx))
			}
			login <- err
		}()
		s.Must(s.Holds(s.Ctx, timeout+time.Second, "the new client waits", func(context.Context) (bool, string) {
			return len(login) == 0, "it has got a response"
		}))
		s.release("moved")
		s.Must(<-login)
		waitVersion(s.Scenario, newestMajor)
	})
	results, err := console.PgConn().Exec(s.Ctx, "SHOW CONFIG").ReadAll()
	s.Must(err)
	for _, row := range results[0].Rows {
		if got, _ := strconv.ParseFloat(string(row[1]), 64); slices.Contains(settings, string(row[0])) && got != timeout.Seconds() {
			t.Errorf("%s is %s after the upgrade", row[0], row[1])
		}
	}
}

func TestMajorUpgrade_PooledClientSurvivesRevert(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newPooledScenario(t)
	earlier, _ := insertThroughPooler(s, func() { upgradeSucceeds(s, "--to "+newestMajor+" --force --keep-standby") })
	rows, longest := insertThroughPooler(s, func() {
		if out := upgradeSucceeds(s, "revert --force"); !strings.Contains(out, "wait for the first standby, roughly") {
			t.Errorf("the revert does not predict the wait for a standby:\n%s", out)
		}
	})
	t.Logf("the client waited %s", longest)
	s.WaitQuery(waitVersion(s, previousMajor), fmt.Sprintf("SELECT count(*) BETWEEN 1 AND %d FROM pooled", earlier+rows-2), "true")
	s.WaitUnprotected()
	checkStandbyData(s)
}
