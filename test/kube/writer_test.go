//go:build kube

package kube_test

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	corev1 "k8s.io/api/core/v1"
)

const (
	// sessions is the number of concurrent writers. One hung session alone does not count as an outage.
	sessions = 3
	// writeInterval is the pause between the writes of one session.
	writeInterval = 100 * time.Millisecond
	// minGap is the shortest interruption that counts as a disconnect.
	minGap = 250 * time.Millisecond
	// defaultWriteTimeout leaves room for a loaded machine.
	defaultWriteTimeout = 10 * time.Second
)

// writer acts as an application in the client pod. It inserts rows through a Service and records the acknowledgments.
type writer struct {
	r       *release
	service string
	timeout time.Duration // for a write; connecting gets half of it
	dial    dialFunc
	dsn     atomic.Pointer[string]
	nextID  atomic.Int64
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	// reconnects makes every second write the last one of its connection.
	reconnects atomic.Bool

	mu          sync.Mutex
	acked       []int64
	lastAck     time.Time
	gaps        []gap // since the last call of outage
	errors      int
	errorsAtAck int // errors at the time of the last acknowledgment
	lastError   error
	// longestSessionGap is the longest time that one of the sessions went without an acknowledgment.
	longestSessionGap time.Duration
	sessionAcks       [sessions]time.Time // the last acknowledgment of each
}

// gap is the time between two acknowledgments.
type gap struct {
	time.Duration
	disconnected bool // all sessions failed during the gap; otherwise writes were only slow
}

// startWriter waits until the database accepts writes through a Service, and then writes until the test ends.
func (r *release) startWriter(service string, timeout time.Duration) *writer {
	r.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	w := &writer{r: r, service: service, timeout: timeout, cancel: cancel}
	r.t.Cleanup(w.stop)
	w.nextID.Store(time.Now().UnixMicro()) // above the IDs of earlier writers
	r.waitFor("the database", func() error {
		w.dial = withTCPOptions(dialFrom(r.pod("client")), r.clientOptions)
		w.resolve()
		conn, err := w.connect(ctx)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS ledger (id bigint PRIMARY KEY)")
		return err
	})
	for i := range sessions {
		w.wg.Go(func() {
			for ctx.Err() == nil {
				err := w.session(ctx, &w.sessionAcks[i])
				if err == nil {
					continue
				}
				w.mu.Lock()
				w.lastError = err
				w.errors++
				w.mu.Unlock()
				time.Sleep(writeInterval)
			}
		})
	}
	w.waitForWrites(1)
	return w
}

// resolve reads the Service's address and the password of the application role.
func (w *writer) resolve() {
	user := url.UserPassword("admin", w.r.secretKey(fullName+"-credentials", "admin"))
	w.dsn.Store(new(fmt.Sprintf("postgres://%s@%s/app?sslmode=require", user, w.r.serviceAddress(w.service))))
}

// serviceAddress returns the cluster IP and PostgreSQL port of a Service.
func (r *release) serviceAddress(name string) string {
	var service corev1.Service
	r.get("services/"+name, &service)
	return service.Spec.ClusterIP + ":5432"
}

func (w *writer) stop() { w.cancel(); w.wg.Wait() }

func (w *writer) connect(ctx context.Context) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(*w.dsn.Load())
	if err != nil {
		return nil, err
	}
	config.DialFunc = w.dial
	config.DefaultQueryExecMode = pgx.QueryExecModeExec // PgBouncer before 1.21 keeps no prepared statements
	timeout := w.timeout / 2
	if seconds, err := strconv.Atoi(w.r.clientOptions.Get("connect_timeout")); err == nil {
		timeout = time.Duration(seconds) * time.Second
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return pgx.ConnectConfig(ctx, config)
}

// session writes on one connection until a write fails, or it is time to reconnect.
func (w *writer) session(ctx context.Context, lastAck *time.Time) error {
	conn, err := w.connect(ctx)
	if err != nil {
		return err
	}
	defer func() {
		closeCtx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = conn.Close(closeCtx)
	}()
	for {
		id := w.nextID.Add(1)
		writeCtx, cancel := context.WithTimeout(ctx, w.timeout)
		_, err := conn.Exec(writeCtx, "INSERT INTO ledger VALUES ($1)", id)
		cancel()
		if err != nil {
			return err
		}
		w.mu.Lock()
		now := time.Now()
		if !w.lastAck.IsZero() {
			w.gaps = append(w.gaps, gap{now.Sub(w.lastAck), w.errors-w.errorsAtAck >= sessions})
		}
		if !lastAck.IsZero() {
			w.longestSessionGap = max(w.longestSessionGap, now.Sub(*lastAck))
		}
		*lastAck = now
		w.lastAck, w.acked, w.errorsAtAck = now, append(w.acked, id), w.errors
		w.mu.Unlock()
		time.Sleep(writeInterval)
		if w.reconnects.Load() && id%2 == 0 {
			return nil
		}
	}
}

// counts returns the numbers of acknowledged writes and of errors so far, and the last error.
func (w *writer) counts() (acked, errors int, last error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acked), w.errors, w.lastError
}

// waitForWrites waits until n more writes have been acknowledged.
func (w *writer) waitForWrites(n int) {
	w.r.t.Helper()
	before, _, _ := w.counts()
	w.r.waitFor(fmt.Sprintf("%d writes", n), func() error {
		if acked, _, err := w.counts(); acked < before+n {
			return fmt.Errorf("got %d; last error: %w", acked-before, err)
		}
		return nil
	})
}

// outage returns the longest time without an acknowledgment since the last call, and the gaps in which all sessions
// were disconnected.
func (w *writer) outage() (longest time.Duration, disconnects []gap) {
	w.mu.Lock()
	defer w.mu.Unlock()
	longest = time.Since(w.lastAck)
	for _, g := range w.gaps {
		longest = max(longest, g.Duration)
		if g.disconnected && g.Duration >= minGap {
			disconnects = append(disconnects, g)
		}
	}
	w.gaps = nil
	return longest, disconnects
}

// longestSessionWait returns the longest time that one session went without an acknowledgment since the last call.
func (w *writer) longestSessionWait() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	longest := w.longestSessionGap
	for _, last := range w.sessionAcks {
		if !last.IsZero() {
			longest = max(longest, time.Since(last))
		}
	}
	w.longestSessionGap = 0
	return longest
}

// measure runs a scenario, waits until the three members and the writer have recovered, and returns the outage.
func (w *writer) measure(name string, scenario func()) (longest time.Duration, disconnects []gap) {
	w.r.t.Helper()
	start := time.Now()
	w.outage()
	scenario()
	w.r.waitHealthy(3)
	w.waitForWrites(20)
	longest, disconnects = w.outage()
	w.r.t.Logf("%s: %d ms without a write, %d disconnects, recovered after %.0f s",
		name, longest.Milliseconds(), len(disconnects), time.Since(start).Seconds())
	return longest, disconnects
}

// verify stops the writer and checks that the primary has every acknowledged row.
func (w *writer) verify() {
	t := w.r.t
	t.Helper()
	w.stop()
	var stored []int64
	w.r.waitFor("the rows", func() error {
		conn, err := w.connect(t.Context())
		if err != nil {
			return err
		}
		defer conn.Close(t.Context())
		rows, _ := conn.Query(t.Context(), "SELECT id FROM ledger ORDER BY id")
		stored, err = pgx.CollectRows(rows, pgx.RowTo[int64])
		return err
	})
	lost := slices.DeleteFunc(slices.Clone(w.acked), func(id int64) bool {
		_, found := slices.BinarySearch(stored, id)
		return found
	})
	if len(lost) > 0 {
		t.Errorf("UNSAFE: lost acknowledged rows: %v", lost[:min(len(lost), 10)])
	}
	t.Logf("%d rows were acknowledged, %d are missing", len(w.acked), len(lost))
}
