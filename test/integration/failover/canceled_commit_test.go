//go:build integration

package failover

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
	"github.com/pgha/pgha/test/integration/harness"
)

// cancelingClient is a session that can cancel its statement as libpq's PQcancel and JDBC do, or with TLS as pgx does.
type cancelingClient struct {
	*pgx.Conn
	s         *harness.Scenario
	address   string
	encrypted bool
}

func newCancelingClient(s *harness.Scenario, m *cluster.Member, encrypted bool) cancelingClient {
	s.Helper()
	conn, err := s.Connect(s.Ctx, m.DSN(), nil)
	s.Must(err)
	return cancelingClient{Conn: conn, s: s, address: m.PG(), encrypted: encrypted}
}

// cancel returns nil when the server has processed the request.
func (c cancelingClient) cancel(timeout time.Duration) error {
	ctx, stop := context.WithTimeout(c.s.Ctx, timeout)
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

func waitBlockedCommits(s *harness.Scenario, m *cluster.Member, want int) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, fmt.Sprint(want, " waiting commits"), func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx,
			"SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO canceled%'")
		return got == fmt.Sprint(want), fmt.Sprint(got, err)
	}))
}

// waitLoss waits until the nth role change fulfills a condition.
func waitLoss(s *harness.Scenario, n int, what string, condition func(history.RoleChange) bool) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, what, func(context.Context) (bool, string) {
		r := s.WaitRoleChanges(n)
		return condition(r), fmt.Sprintf("%s: %+v", r.LossText(), r)
	}))
}

// The primary is cut off from the other members, but not from its clients, whose query timeout is a second. All their
// cancel requests arrive.
func TestCanceledCommit_IsolatedPrimaryAcknowledgesNothing(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const clients = 4
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	old := s.WaitStable()
	s.ExecOn(old, "CREATE TABLE canceled (id bigint)")
	var next, acknowledged, cancels atomic.Int64
	var writers sync.WaitGroup
	// The WAL of a commit that is in flight during the cut can still reach a standby, so two clients begin after it.
	cut := make(chan struct{})
	for i := range clients {
		c := newCancelingClient(s, old, i%2 == 0)
		writers.Go(func() {
			if i < 2 {
				select {
				case <-cut:
				case <-s.Ctx.Done():
				}
			}
			for {
				timeout := time.AfterFunc(time.Second, func() {
					cancels.Add(1)
					_ = c.cancel(harness.ShortTimeout) // it fails once the server is fenced
				})
				_, err := c.Exec(s.Ctx, "INSERT INTO canceled SELECT $1 FROM pg_sleep(0.02)", next.Add(1))
				if timeout.Stop(); err != nil {
					return
				}
				acknowledged.Add(1)
			}
		})
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the first rows", func(context.Context) (bool, string) {
		return acknowledged.Load() > 20, ""
	}))
	others := s.Others(old)
	s.Must(old.CutFrom(s.Ctx, others[0].API(), others[1].API()))
	close(cut)
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	if r := waitRoleChangeOn(s, successor); r.Lossless || r.LossText() == "none" {
		s.Errorf("the history denies a loss without evidence: %+v", r)
	}
	s.Must(old.Heal(s.Ctx))
	s.WaitStable()
	writers.Wait()
	if n := cancels.Load(); n < clients {
		s.Fatalf("inconclusive: %d statements timed out", n)
	}
	var rows int64
	_, err = fmt.Sscan(s.SQL(successor, "SELECT count(*) FROM canceled"), &rows)
	if s.Must(err); rows < acknowledged.Load() {
		s.Errorf("UNSAFE: %d rows were acknowledged, and the new primary has %d", acknowledged.Load(), rows)
	}
	want := int(next.Load() - rows)
	waitLoss(s, 1, fmt.Sprint(want, " discarded transactions"), func(r history.RoleChange) bool {
		n, exact := r.Discarded()
		return exact && n == want && n > 0 && !r.Lossless
	})
	s.WaitOutput(fmt.Sprint(old.Name, " discarded ", want, " transaction"), "history")
}

// waitRoleChangeOn returns the first role change, as read on the host of m.
func waitRoleChangeOn(s *harness.Scenario, m *cluster.Member) history.RoleChange {
	s.Helper()
	var doc struct {
		Changes []history.RoleChange `json:"role_changes"`
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a role change", func(ctx context.Context) (bool, string) {
		out, stderr, err := m.Pghactl(ctx, "history", "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &doc) == nil && len(doc.Changes) > 0, fmt.Sprint(stderr, err)
	}))
	return doc.Changes[0]
}

func TestCanceledCommit_StrictModeWithoutReplication(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	s.ExecOn(primary, "CREATE TABLE canceled (id bigint)")
	clients := []cancelingClient{newCancelingClient(s, primary, false), newCancelingClient(s, primary, true)}
	for _, m := range s.Others(primary) {
		s.Must(m.Freeze(s.Ctx, cluster.Server))
	}
	done := make(chan error, len(clients))
	for _, c := range clients {
		go func() {
			_, err := c.Exec(s.Ctx, "INSERT INTO canceled VALUES (1)")
			done <- err
		}()
	}
	waitBlockedCommits(s, primary, len(clients))
	for _, c := range clients {
		s.Must(c.cancel(harness.ShortTimeout))
		s.SQL(primary, fmt.Sprintf("SELECT pg_cancel_backend(%d)", c.PgConn().PID()))
	}
	s.Must(s.Holds(s.Ctx, time.Second, "the commits keep waiting", func(context.Context) (bool, string) {
		return len(done) == 0, "a canceled commit has returned"
	}))
	for _, m := range s.Others(primary) {
		s.Must(m.Thaw(s.Ctx))
	}
	for range clients {
		s.Must(<-done)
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
	s := harness.New(t, cluster.Options{Agent: agent})
	primary := s.WaitStable()
	postmaster := primary.PostmasterPID()
	waitLoaded := func(want bool) {
		s.Helper()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the module's setting", func(ctx context.Context) (bool, string) {
			conn, err := s.Connect(ctx, primary.DSN(), nil)
			s.Must(err)
			defer func() { _ = conn.Close(ctx) }()
			var loaded bool
			s.Must(conn.QueryRow(ctx, "SELECT pg_read_file('/proc/self/maps') LIKE '%pgha.so%'").Scan(&loaded))
			return loaded == want, fmt.Sprint("loaded: ", loaded)
		}))
	}
	s.WaitOutput("pgha's module is not loaded: open", "list")

	old := newCancelingClient(s, primary, false)
	s.Must(os.Rename(module+".absent", module))
	waitLoaded(true)
	s.WaitOutput("pgha's module is not loaded in", "list")
	_, err = old.Exec(s.Ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "+
		"WHERE backend_type = 'client backend' AND application_name <> 'pgha' AND pid <> pg_backend_pid()")
	s.Must(err)
	s.WaitOutput(fmt.Sprintf("not loaded in 1 session (PID %d)", old.PgConn().PID()), "list")
	s.Must(old.Close(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the problem to end", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return err == nil && !strings.Contains(out, "module"), out
	}))

	s.Patch(map[string]any{"pause": true})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
	s.Must(primary.Stop(s.Ctx))
	waitLoaded(false)
	s.Must(primary.Start())
	waitLoaded(true)
	s.Must(primary.Stop(s.Ctx))
	waitLoaded(false)
	s.Must(errors.Join(os.Remove(module), os.Rename(primary.StateDir(), primary.StateDir()+".removed")))
	waitLoaded(false)
	if primary.PostmasterPID() != postmaster {
		s.Error("PostgreSQL was restarted")
	}
}

func TestHistory_StatesNoLossOnlyWithEvidence(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	old := s.WaitStable()
	for _, scope := range []string{"SYSTEM", "DATABASE template1"} {
		s.ExecOn(old, "ALTER "+scope+" SET synchronous_commit = off")
		s.WaitReport("an unknown loss", func(r doctor.Report) bool { return harness.FailureOf(r, old).LossUnknown })
		s.ExecOn(old, "ALTER "+scope+" RESET synchronous_commit")
		s.WaitReport("no loss", func(r doctor.Report) bool { return harness.FailureOf(r, old).Lossless })
	}
	s.ExecOn(old, "CREATE TABLE kept ()")
	s.Must(old.Crash(s.Ctx))
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	if r := waitRoleChangeOn(s, successor); r.Lossless || r.LossText() == "none" {
		s.Errorf("the history denies a loss without evidence: %+v", r)
	}
	s.Must(old.PowerOn(s.Ctx))
	waitLoss(s, 1, "the proof that nothing was lost", func(r history.RoleChange) bool {
		return r.Lossless && r.LossText() == "none"
	})
}

// A crash can lose commits with synchronous_commit = off that are in no WAL.
func TestHistory_UnflushedCommitsStayUnknown(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	for i, scope := range []string{"SYSTEM", "DATABASE template1"} {
		old := s.WaitStable()
		s.ExecOn(old, "ALTER "+scope+" SET synchronous_commit = off")
		s.MarkLogs()
		s.Must(old.Crash(s.Ctx))
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.Must(old.PowerOn(s.Ctx))
		s.Must(s.WaitLog(s.Ctx, old, harness.RecoveryTimeout, "synchronous_commit may have been off"))
		s.WaitStable()
		if r := s.WaitRoleChanges(i + 1); r.Lossless || r.LossText() == "none" {
			s.Errorf("ALTER %s: the history denies a loss: %+v", scope, r)
		}
		s.ExecOn(old, "ALTER SYSTEM RESET synchronous_commit")
	}
}

// The primary crashes with a commit that no standby has. Its client saw it succeed only with synchronous_commit = local.
func TestHistory_CountsOnlyAcknowledgedCommits(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	s.ExecOn(s.WaitStable(), "CREATE TABLE canceled (id bigint)")
	for i, level := range []string{"on", "local"} {
		old := s.WaitStable()
		s.ExecOn(old, "ALTER DATABASE postgres SET synchronous_commit = "+level)
		client, others := newCancelingClient(s, old, false), s.Others(old)
		s.Must(old.CutFrom(s.Ctx, others[0].API(), others[1].API()))
		ctx, cancel := context.WithTimeout(s.Ctx, harness.PromoteTimeout)
		result := make(chan error, 1)
		go func() {
			_, err := client.Exec(ctx, "INSERT INTO canceled VALUES (1)")
			result <- err
		}()
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.Must(old.Crash(s.Ctx))
		cancel()
		acknowledged := <-result == nil
		if acknowledged != (level == "local") {
			s.Fatalf("inconclusive: acknowledged with %s: %t", level, acknowledged)
		}
		s.Must(old.Heal(s.Ctx))
		s.Must(old.PowerOn(s.Ctx))
		waitLoss(s, i+1, "the loss that the client saw", func(r history.RoleChange) bool {
			n, _ := r.Discarded()
			return n > 0 && (r.LossText() != "none") == acknowledged
		})
	}
	s.WaitOutput("discarded only unconfirmed commits", "history")
}
