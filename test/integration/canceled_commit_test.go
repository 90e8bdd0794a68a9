//go:build integration

package integration

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/feature/doctor"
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

// The primary is cut off from the other members, but not from its clients, whose query timeout is a second.
func TestCanceledCommit_IsolatedPrimaryAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	const clients = 4
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	old := s.waitStable()
	s.waitNetFenceUp(old)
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
					_ = c.cancel(time.Minute) // it is still being retransmitted when the network returns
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

// The agents stay connected, so readers can connect. Only an encrypted cancel request arrives, and that is reported.
func TestCanceledCommit_StrictModeWithoutReplication(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Network: cluster.Namespaces, DCS: map[string]any{"synchronous_mode_strict": true},
	})
	primary := s.waitStable()
	s.waitNetFenceUp(primary)
	s.execOn(primary, "CREATE TABLE canceled (id bigint)")
	plain, encrypted := s.newCancelingClient(primary, false), s.newCancelingClient(primary, true)
	s.MarkLogs()
	for _, m := range s.Others(primary) {
		s.must(m.Freeze(s.ctx, cluster.Server))
	}
	insert := func(c cancelingClient) <-chan error {
		done := make(chan error, 1)
		go func() {
			_, err := c.Exec(s.ctx, "INSERT INTO canceled VALUES (1)")
			done <- err
		}()
		return done
	}
	held, passed := insert(plain), insert(encrypted)
	s.waitBlockedCommits(primary, 2)
	s.must(s.WaitLog(s.ctx, primary, shortTimeout, "rejecting cancel requests: commits are waiting"))
	if plain.cancel(time.Second) == nil {
		s.Error("an unencrypted cancel request was processed")
	}
	s.waitBlockedCommits(primary, 2)
	_, err := s.newCancelingClient(primary, false).Exec(s.ctx, "SELECT FROM canceled")
	s.must(err)

	s.must(encrypted.cancel(shortTimeout))
	s.must(<-passed)
	s.waitOutput("clients canceled commits", "list")
	metrics, err := primary.HTTP(s.ctx, http.MethodGet, "/metrics", nil)
	if s.must(err); !regexp.MustCompile(`\npgha_sync_waits_cancelled_total\S* 1\n`).MatchString(metrics.Body) {
		s.Error("the metric does not count exactly one canceled wait")
	}

	s.MarkLogs()
	for _, m := range s.Others(primary) {
		s.must(m.Thaw(s.ctx))
	}
	s.must(<-held)
	s.must(s.WaitLog(s.ctx, primary, shortTimeout, "stopped rejecting cancel requests"))
	s.must(plain.cancel(shortTimeout))
	s.must(s.WaitFor(s.ctx, shortTimeout, "the problem to end", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return err == nil && !strings.Contains(out, "clients canceled commits"), out
	}))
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
