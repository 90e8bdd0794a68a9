//go:build integration

package integration

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// cancelingClient is a session that can cancel its statement as libpq's PQcancel and JDBC do, or with TLS as pgx does.
type cancelingClient struct {
	*pgx.Conn
	s         *scenario
	address   string
	encrypted bool
}

func (s *scenario) newCancelingClient(m *cluster.Member, encrypted bool) cancelingClient {
	s.Helper()
	conn, err := s.Connect(s.ctx, m.DSN(), nil)
	s.must(err)
	return cancelingClient{Conn: conn, s: s, address: m.PG(), encrypted: encrypted}
}

// cancel returns nil when the server has processed the request.
func (c cancelingClient) cancel(timeout time.Duration) error {
	ctx, stop := context.WithTimeout(c.s.ctx, timeout)
	defer stop()
	if c.encrypted {
		return c.PgConn().CancelRequest(ctx)
	}
	conn, err := c.s.Dial(ctx, "tcp", c.address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	var request []byte
	for _, word := range []uint32{uint32(12 + len(c.PgConn().SecretKey())), 80877102, c.PgConn().PID()} {
		request = binary.BigEndian.AppendUint32(request, word)
	}
	if _, err = conn.Write(append(request, c.PgConn().SecretKey()...)); err == nil {
		_, err = io.ReadAll(conn)
	}
	return err
}

func (s *scenario) waitBlockedCommits(m *cluster.Member, want int) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprint(want, " waiting commits"), func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx,
			"SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO canceled%'")
		return got == fmt.Sprint(want), fmt.Sprint(got, err)
	}))
}

// waitLoss waits until the nth role change fulfills a condition.
func (s *scenario) waitLoss(n int, what string, condition func(history.RoleChange) bool) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, promoteTimeout, what, func(context.Context) (bool, string) {
		r := s.waitRoleChanges(n)
		return condition(r), fmt.Sprintf("%s: %+v", r.LossText(), r)
	}))
}

// The primary is cut off from the other members, but not from its clients, whose query timeout is a second. All their
// cancel requests arrive.
func TestCanceledCommit_IsolatedPrimaryAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	const clients = 4
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	old := s.waitStable()
	s.execOn(old, "CREATE TABLE canceled (id bigint)")
	var next, acknowledged, cancels atomic.Int64
	var writers sync.WaitGroup
	// The WAL of a commit that is in flight during the cut can still reach a standby, so two clients begin after it.
	cut := make(chan struct{})
	for i := range clients {
		c := s.newCancelingClient(old, i%2 == 0)
		writers.Go(func() {
			if i < 2 {
				select {
				case <-cut:
				case <-s.ctx.Done():
				}
			}
			for {
				timeout := time.AfterFunc(time.Second, func() {
					cancels.Add(1)
					_ = c.cancel(shortTimeout) // it fails once the server is fenced
				})
				_, err := c.Exec(s.ctx, "INSERT INTO canceled SELECT $1 FROM pg_sleep(0.02)", next.Add(1))
				if timeout.Stop(); err != nil {
					return
				}
				acknowledged.Add(1)
			}
		})
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, "the first rows", func(context.Context) (bool, string) {
		return acknowledged.Load() > 20, ""
	}))
	others := s.Others(old)
	s.must(old.CutFrom(s.ctx, others[0].API(), others[1].API()))
	close(cut)
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	if r := s.waitRoleChangeOn(successor); r.Lossless || r.LossText() == "none" {
		s.Errorf("the history denies a loss without evidence: %+v", r)
	}
	s.must(old.Heal(s.ctx))
	s.waitStable()
	writers.Wait()
	if n := cancels.Load(); n < clients {
		s.Fatalf("inconclusive: %d statements timed out", n)
	}
	var rows int64
	_, err = fmt.Sscan(s.sql(successor, "SELECT count(*) FROM canceled"), &rows)
	if s.must(err); rows < acknowledged.Load() {
		s.Errorf("%d rows were acknowledged, and the new primary has %d", acknowledged.Load(), rows)
	}
	want := int(next.Load() - rows)
	s.waitLoss(1, fmt.Sprint(want, " discarded transactions"), func(r history.RoleChange) bool {
		n, exact := r.Discarded()
		return exact && n == want && n > 0 && !r.Lossless
	})
	s.waitOutput(fmt.Sprint(old.Name, " discarded ", want, " transaction"), "history")
}

// waitRoleChangeOn returns the first role change, as read on the host of m.
func (s *scenario) waitRoleChangeOn(m *cluster.Member) history.RoleChange {
	s.Helper()
	var doc struct {
		Changes []history.RoleChange `json:"role_changes"`
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, "a role change", func(ctx context.Context) (bool, string) {
		out, stderr, err := m.Pghactl(ctx, "history", "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &doc) == nil && len(doc.Changes) > 0, fmt.Sprint(stderr, err)
	}))
	return doc.Changes[0]
}

func TestCanceledCommit_StrictModeWithoutReplication(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	s.execOn(primary, "CREATE TABLE canceled (id bigint)")
	clients := []cancelingClient{s.newCancelingClient(primary, false), s.newCancelingClient(primary, true)}
	for _, m := range s.Others(primary) {
		s.must(m.Freeze(s.ctx, cluster.Server))
	}
	done := make(chan error, len(clients))
	for _, c := range clients {
		go func() {
			_, err := c.Exec(s.ctx, "INSERT INTO canceled VALUES (1)")
			done <- err
		}()
	}
	s.waitBlockedCommits(primary, len(clients))
	for _, c := range clients {
		s.must(c.cancel(shortTimeout))
		s.sql(primary, fmt.Sprintf("SELECT pg_cancel_backend(%d)", c.PgConn().PID()))
	}
	s.must(s.Holds(s.ctx, time.Second, "the commits keep waiting", func(context.Context) (bool, string) {
		return len(done) == 0, "a canceled commit has returned"
	}))
	for _, m := range s.Others(primary) {
		s.must(m.Thaw(s.ctx))
	}
	for range clients {
		s.must(<-done)
	}
}

// A server without the module gets it without a restart, as it does in an upgrade from a version that had none.
func TestModule_FromInstallationToRemoval(t *testing.T) {
	t.Parallel()
	bin, err := cluster.BinDir()
	dir := pgtest.Dir(t)
	agent, module := filepath.Join(dir, "pgha-agent"), filepath.Join(dir, postgres.ModuleName)
	if err := errors.Join(err, cluster.InstallPrograms(filepath.Join(bin, "pgha-agent"), dir, nil),
		os.Rename(module, module+".absent")); err != nil {
		t.Fatal(err)
	}
	s := newScenario(t, cluster.Options{Agent: agent})
	primary := s.waitStable()
	postmaster := primary.PostmasterPID()
	waitLoaded := func(want bool) {
		s.Helper()
		s.must(s.WaitFor(s.ctx, shortTimeout, "the module's setting", func(ctx context.Context) (bool, string) {
			conn, err := s.Connect(ctx, primary.DSN(), nil)
			s.must(err)
			defer func() { _ = conn.Close(ctx) }()
			var loaded bool
			s.must(conn.QueryRow(ctx, "SELECT pg_read_file('/proc/self/maps') LIKE '%pgha.so%'").Scan(&loaded))
			return loaded == want, fmt.Sprint("loaded: ", loaded)
		}))
	}
	s.waitOutput("pgha's module is not loaded: open", "list")

	old := s.newCancelingClient(primary, false)
	s.must(os.Rename(module+".absent", module))
	waitLoaded(true)
	s.waitOutput("pgha's module is not loaded in", "list")
	_, err = old.Exec(s.ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "+
		"WHERE backend_type = 'client backend' AND application_name <> 'pgha' AND pid <> pg_backend_pid()")
	s.must(err)
	s.waitOutput(fmt.Sprintf("not loaded in 1 session (PID %d)", old.PgConn().PID()), "list")
	s.must(old.Close(s.ctx))
	s.must(s.WaitFor(s.ctx, shortTimeout, "the problem to end", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return err == nil && !strings.Contains(out, "module"), out
	}))

	s.patch(map[string]any{"pause": true})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
	s.must(primary.Stop(s.ctx))
	waitLoaded(false)
	s.must(primary.Start())
	waitLoaded(true)
	s.must(primary.Stop(s.ctx))
	waitLoaded(false)
	s.must(errors.Join(os.Remove(module), os.Rename(primary.StateDir(), primary.StateDir()+".removed")))
	waitLoaded(false)
	if primary.PostmasterPID() != postmaster {
		s.Error("PostgreSQL was restarted")
	}
}

func TestHistory_StatesNoLossOnlyWithEvidence(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	old := s.waitStable()
	for _, scope := range []string{"SYSTEM", "DATABASE template1"} {
		s.execOn(old, "ALTER "+scope+" SET synchronous_commit = off")
		s.waitReport("an unknown loss", func(r doctor.Report) bool { return failureOf(r, old).LossUnknown })
		s.execOn(old, "ALTER "+scope+" RESET synchronous_commit")
		s.waitReport("no loss", func(r doctor.Report) bool { return failureOf(r, old).Lossless })
	}
	s.execOn(old, "CREATE TABLE kept ()")
	s.must(old.Crash(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	if r := s.waitRoleChangeOn(successor); r.Lossless || r.LossText() == "none" {
		s.Errorf("the history denies a loss without evidence: %+v", r)
	}
	s.must(old.PowerOn(s.ctx))
	s.waitLoss(1, "the proof that nothing was lost", func(r history.RoleChange) bool {
		return r.Lossless && r.LossText() == "none"
	})
}

// A crash can lose commits with synchronous_commit = off that are in no WAL.
func TestHistory_UnflushedCommitsStayUnknown(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	for i, scope := range []string{"SYSTEM", "DATABASE template1"} {
		old := s.waitStable()
		s.execOn(old, "ALTER "+scope+" SET synchronous_commit = off")
		s.MarkLogs()
		s.must(old.Crash(s.ctx))
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.must(old.PowerOn(s.ctx))
		s.must(s.WaitLog(s.ctx, old, recoveryTimeout, "synchronous_commit may have been off"))
		s.waitStable()
		if r := s.waitRoleChanges(i + 1); r.Lossless || r.LossText() == "none" {
			s.Errorf("ALTER %s: the history denies a loss: %+v", scope, r)
		}
		s.execOn(old, "ALTER SYSTEM RESET synchronous_commit")
	}
}

// The primary crashes with a commit that no standby has. Its client saw it succeed only with synchronous_commit = local.
func TestHistory_CountsOnlyAcknowledgedCommits(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	s.execOn(s.waitStable(), "CREATE TABLE canceled (id bigint)")
	for i, level := range []string{"on", "local"} {
		old := s.waitStable()
		s.execOn(old, "ALTER DATABASE postgres SET synchronous_commit = "+level)
		client, others := s.newCancelingClient(old, false), s.Others(old)
		s.must(old.CutFrom(s.ctx, others[0].API(), others[1].API()))
		ctx, cancel := context.WithTimeout(s.ctx, promoteTimeout)
		result := make(chan error, 1)
		go func() {
			_, err := client.Exec(ctx, "INSERT INTO canceled VALUES (1)")
			result <- err
		}()
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.must(old.Crash(s.ctx))
		cancel()
		acknowledged := <-result == nil
		if acknowledged != (level == "local") {
			s.Fatalf("inconclusive: acknowledged with %s: %t", level, acknowledged)
		}
		s.must(old.Heal(s.ctx))
		s.must(old.PowerOn(s.ctx))
		s.waitLoss(i+1, "the loss that the client saw", func(r history.RoleChange) bool {
			n, _ := r.Discarded()
			return n > 0 && (r.LossText() != "none") == acknowledged
		})
	}
	s.waitOutput("discarded only unconfirmed commits", "history")
}
