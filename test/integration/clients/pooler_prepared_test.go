//go:build integration

package clients

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const undefinedStatement = "26000"

// tracksStatements reports whether the pooler's PgBouncer supports the prepared statements of drivers.
func tracksStatements(s *harness.Scenario, p *cluster.Pooler) bool {
	var major, minor int
	_, err := fmt.Sscanf(show(s, p, "VERSION")[0]["version"], "PgBouncer %d.%d", &major, &minor)
	s.Must(err)
	s.Logf("PgBouncer %d.%d", major, minor)
	return major > 1 || minor >= 21
}

// By default, pgx prepares each statement once per connection. With PgBouncer 1.21 and later, such clients see no error
// during a switchover. With older versions they fail, and the setting that docs/how-to/pooling.md gives must work.
func checkPreparedStatements(s *harness.Scenario) {
	p := s.Poolers[0]
	supported, keywords := tracksStatements(s, p), ""
	if !supported {
		keywords = " default_query_exec_mode=exec"
	}
	connect := func(keywords string) *pgx.Conn {
		conn, err := pgx.Connect(s.Ctx, p.DSN()+keywords)
		s.Must(err)
		s.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
		return conn
	}
	s.PooledExec(s.Pooled(p, ""), "CREATE TABLE prepared (client int)")
	idle := connect("")
	useIdle := func() error { return idle.QueryRow(s.Ctx, "SELECT $1::int", 1).Scan(new(int)) }
	if err := useIdle(); supported {
		s.Must(err)
	}

	ctx, stop := context.WithCancel(s.Ctx)
	var wg sync.WaitGroup
	s.Cleanup(wg.Wait) // the end of the test cancels the statements
	defer stop()
	commits := make([]atomic.Int64, 4)
	for i := range commits {
		conn := connect(keywords)
		wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := conn.Exec(s.Ctx, "INSERT INTO prepared SELECT $1 FROM pg_sleep(0.02)", i); err != nil {
					s.Errorf("client %d: %v", i, err)
					return
				}
				commits[i].Add(1)
			}
		})
	}
	progress := func() {
		for i := range commits {
			before := commits[i].Load()
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "every client to commit", func(context.Context) (bool, string) {
				return commits[i].Load() > before+1 || s.Failed(), ""
			}))
		}
	}
	progress()
	old := s.WaitStable()
	s.CtlSucceeds("switchover", "--force")
	progress()
	stop()
	wg.Wait()
	primary := s.WaitStable()
	for i := range commits {
		if rows := s.SQL(primary, fmt.Sprint("SELECT count(*) FROM prepared WHERE client = ", i)); rows != fmt.Sprint(commits[i].Load()) {
			s.Errorf("client %d committed %d rows, but the primary has %s", i, commits[i].Load(), rows)
		}
	}
	if primary == old {
		s.Error("the leader has not changed")
	}
	s.CheckPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="completed"} 1`)

	if err := useIdle(); supported && err != nil || !supported && !hasSQLState(err, undefinedStatement) {
		s.Errorf("a statement that was prepared before the switchover returned %v", err)
	}
	log, err := os.ReadFile(p.LogFile())
	s.Must(err)
	if line := regexp.MustCompile(`(?im)^.*(deprecated|obsolete|unknown parameter).*$`).Find(log); line != nil {
		s.Errorf("PgBouncer objects to its configuration: %s", line)
	}
}
