package postgres

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
)

// CommitWaits describes the commits of a primary that wait for synchronous standbys.
type CommitWaits struct {
	// Blocked becomes true when a commit has waited since the previous call while the standbys confirmed nothing. It
	// stays true until no commit waits, or the standbys have confirmed the WAL that existed at the last such call.
	Blocked bool
	// Cancelled is the number of commits, newly detected by this call, that were acknowledged without their standbys.
	Cancelled int
	// Exposed is true until the standbys have confirmed all such commits. Without a synchronous set, any physical
	// standby counts.
	Exposed bool
}

// The cost of pg_stat_activity and pg_stat_replication grows with the square of the number of sessions, because each
// row searches the list of processes. The frequent queries use these subsets instead.
const (
	// busyProcesses is pg_stat_activity without the sessions that have no transaction. A commit still has its own.
	busyProcesses = `(SELECT a.* FROM (SELECT pg_stat_get_backend_pid(id) AS pid FROM pg_stat_get_backend_idset() id
   WHERE pg_stat_get_backend_xact_start(id) IS NOT NULL OR pg_stat_get_backend_dbid(id) = 0
    OR (SELECT NOT current_setting('track_activities')::bool) OFFSET 0) b, pg_stat_get_activity(b.pid) a)`
	// walSenders has the columns of pg_stat_replication that are needed, and datid.
	walSenders = `(SELECT w.*, a.datid, a.application_name, a.client_addr, pg_get_userbyid(a.usesysid) AS usename
   FROM pg_stat_get_wal_senders() w, pg_stat_get_activity(w.pid) a)`
)

// confirmedQuery returns no row while the WAL ends at $1. Unlike commitWaitsQuery, its cost does not grow with the
// number of sessions. PostgreSQL releases a commit by the same positions.
const confirmedQuery = `
SELECT current_setting('synchronous_standby_names'), (pg_current_wal_flush_lsn() - '0/0')::bigint,
 ARRAY(SELECT (flush_lsn - '0/0')::bigint FROM pg_stat_get_wal_senders()
   WHERE sync_priority > 0 AND state = 'streaming' AND flush_lsn IS NOT NULL ORDER BY 1 DESC)
WHERE CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() <> $1::text::pg_lsn END`

// confirmationDelay is how long a sample waits for a confirmation before it inspects the sessions.
const confirmationDelay = 10 * time.Millisecond

// commitWaitsQuery returns no row on a standby. It reads the waits before the senders, so that the
// confirmation of a wait that has ended is visible. The agent cancels its own probe commits deliberately.
const commitWaitsQuery = `
SELECT json_build_object(
 'start', pg_postmaster_start_time(),
 'ckpt_pid', (SELECT a.pid FROM ` + busyProcesses + ` a WHERE a.backend_type = 'checkpointer' LIMIT 1),
 'sync', current_setting('synchronous_standby_names'),
 'waits', (SELECT json_agg(json_build_object('pid', a.pid, 'backend', a.backend_start, 'query', a.query_start))
   FROM ` + busyProcesses + ` a
   WHERE a.wait_event = 'SyncRep' AND a.application_name <> '` + applicationName + `'),
 'flush', pg_current_wal_flush_lsn() - '0/0',
 'physical', (SELECT max(p.flush_lsn) - '0/0' FROM ` + walSenders + ` p WHERE p.datid IS NULL),
 'senders', (SELECT json_agg(json_build_object('app', p.application_name, 'flush', p.flush_lsn - '0/0'))
   FROM ` + walSenders + ` p))::text
WHERE NOT pg_is_in_recovery()`

// CommitWaits samples the waiting commits. It is cheap enough to be called several times a second. It uses the
// connection that Observe has opened, and returns ErrNotRunning if there is none.
func (s *Status) CommitWaits(ctx context.Context) (CommitWaits, error) {
	o := &s.obs
	if err := o.lock(ctx); err != nil {
		return CommitWaits{}, fmt.Errorf("could not query the waiting commits: %w", err)
	}
	defer o.unlock()
	if o.conn == nil {
		return CommitWaits{}, ErrNotRunning
	}
	found, err := o.waits.sample(ctx, o.conn)
	if err != nil {
		o.dropAfter(err)
		return CommitWaits{}, fmt.Errorf("could not query the waiting commits: %w", err)
	}
	return found, nil
}

// observedWait is a session whose commit is waiting for synchronous standbys.
type observedWait struct {
	PID     int       `json:"pid"`
	Backend time.Time `json:"backend"` // backend start time, because PIDs are reused
	Query   time.Time `json:"query"`   // start of the waiting statement
}

// waitWatch detects commits that are blocked, and commits whose synchronous wait was canceled. PostgreSQL acknowledges
// the latter, with a warning that few clients read, although no standby has them.
//
// waitWatch sees sessions and not their LSNs, so it counts only unambiguous cases: a wait that was present in two
// samples and gone in the third, while the confirmed position did not move. Shorter waits are missed, so the count is a
// lower bound.
type waitWatch struct {
	incarnation Incarnation
	setting     string
	confirmed   pgstate.LSN
	counts      map[observedWait]int
	// blockedUntil and exposedUntil are the positions that the standbys must confirm to end these states, or zero.
	blockedUntil, exposedUntil pgstate.LSN
	// settled is the end of WAL if the standbys had confirmed all of it, and otherwise zero.
	settled pgstate.LSN
}

func (w *waitWatch) sample(ctx context.Context, conn *pgx.Conn) (found CommitWaits, err error) {
	var text []byte
	if err = w.unconfirmed(ctx, conn); err == nil {
		err = conn.QueryRow(ctx, commitWaitsQuery).Scan(&text)
	}
	if errors.Is(err, pgx.ErrNoRows) {
		*w = waitWatch{settled: w.settled}
		return found, nil
	}
	if err != nil {
		return found, err
	}
	var row struct {
		observedRow
		Physical pgstate.LSN `json:"physical"`
	}
	if err := json.Unmarshal(text, &row); err != nil {
		return found, err
	}
	row.Role = pgstate.RolePrimary
	exposedUntil := w.exposedUntil
	ended := w.observe(row.Observation, row.Waits)
	if _, synchronous := confirmedBySet(row.Observation); !synchronous && row.Physical < exposedUntil {
		w.exposedUntil = exposedUntil
	}
	found.Cancelled, err = countSessions(ctx, conn, ended)
	if found.Cancelled > 0 {
		w.exposedUntil = row.FlushLSN
	}
	found.Blocked, found.Exposed = w.blockedUntil != 0, w.exposedUntil != 0
	return found, err
}

// unconfirmed returns pgx.ErrNoRows if the standbys confirm the present end of the WAL within confirmationDelay.
func (w *waitWatch) unconfirmed(ctx context.Context, conn *pgx.Conn) error {
	var end int64
	for first := true; ; first = false {
		var setting string
		var flushed int64
		var standbys []int64
		if err := conn.QueryRow(ctx, confirmedQuery, w.settled.String()).Scan(&setting, &flushed, &standbys); err != nil {
			return err
		}
		end = cmp.Or(end, flushed)
		set, err := ParseSyncText(setting)
		if err != nil || set.Wait == 0 || set.Wait > len(standbys) || !set.Any && set.Wait < len(set.Names) {
			return nil //nolint:nilerr // the full sample handles these
		}
		if standbys[set.Wait-1] >= end {
			w.settled = pgstate.LSN(end)
			return pgx.ErrNoRows
		}
		if !first {
			return nil
		}
		if err := wait.For(ctx, confirmationDelay); err != nil {
			return err
		}
	}
}

// observe records the waits of one sample and returns those that ended without a confirmation.
func (w *waitWatch) observe(o Observation, waits []observedWait) (ended []observedWait) {
	confirmed, ok := confirmedBySet(o)
	if !ok {
		*w = waitWatch{}
		return nil
	}
	if confirmed >= o.FlushLSN { // a commit can still wait, with remote_apply
		*w = waitWatch{settled: o.FlushLSN}
		return nil
	}
	same := w.counts != nil && w.incarnation == o.Incarnation() && w.setting == o.SyncNames && w.confirmed == confirmed
	next := waitWatch{
		incarnation: o.Incarnation(), setting: o.SyncNames, confirmed: confirmed,
		counts: make(map[observedWait]int, len(waits)),
	}
	if confirmed < w.blockedUntil && len(waits) > 0 {
		next.blockedUntil = w.blockedUntil
	}
	if confirmed < w.exposedUntil {
		next.exposedUntil = w.exposedUntil
	}
	for _, x := range waits {
		next.counts[x] = 1
		if same && w.counts[x] > 0 {
			next.counts[x] += w.counts[x]
			next.blockedUntil = o.FlushLSN
		}
	}
	for x, n := range w.counts {
		if same && n > 1 && next.counts[x] == 0 {
			ended = append(ended, x)
		}
	}
	*w = next
	return ended
}

// countSessions returns how many of the sessions still exist. A terminated session acknowledges nothing.
func countSessions(ctx context.Context, conn *pgx.Conn, waits []observedWait) (int, error) {
	if len(waits) == 0 {
		return 0, nil
	}
	pids := make([]int32, len(waits))
	starts := make([]time.Time, len(waits))
	for i, x := range waits {
		pids[i], starts[i] = int32(x.PID), x.Backend
	}
	var n int
	err := conn.QueryRow(ctx, `SELECT count(*) FROM pg_stat_activity a
		JOIN unnest($1::int4[], $2::timestamptz[]) AS w(pid, begun) ON a.pid = w.pid AND a.backend_start = w.begun`,
		pids, starts).Scan(&n)
	return n, err
}

// weakCommitsQuery includes subscriptions, which acknowledge their commits to the publisher.
const weakCommitsQuery = `SELECT count(*) FILTER (WHERE assignment ~* '=(off|no|false|0)$') > 0,
 count(*) > 0 OR EXISTS (SELECT FROM pg_subscription WHERE subsynccommit !~* '^(on|remote_apply)$')
 FROM pg_db_role_setting, unnest(setconfig) assignment
 WHERE assignment ~* '^synchronous_commit=(local|remote_write|off|no|false|0)$'`

// WeakCommits reports whether synchronous_commit is lowered for this server, a database or a role. With skipsFlush, a
// crash can lose commits without a trace in the WAL. With skipsStandbys, a commit can succeed before a standby has
// flushed it. The server may be down: the catalog is read from src, a copy of its data.
func (s *Server) WeakCommits(ctx context.Context, src Source) (skipsFlush, skipsStandbys bool, err error) {
	value, err := s.Config.offlineSetting(ctx, "synchronous_commit")
	if err != nil {
		return false, false, fmt.Errorf("could not read synchronous_commit: %w", err)
	}
	if value == "off" {
		return true, true, nil
	}
	conn, err := s.Sources.Connect(ctx, src)
	if err != nil {
		return false, false, err
	}
	defer closeConn(conn)
	if err := conn.QueryRow(ctx, weakCommitsQuery).Scan(&skipsFlush, &skipsStandbys); err != nil {
		return false, false, fmt.Errorf("could not read the settings of databases and roles on %s: %w", src, err)
	}
	return skipsFlush, skipsStandbys || value != "on" && value != "remote_apply", nil
}
