package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// A voter freezes by stopping its WAL receiver permanently, so that it acknowledges no more WAL to the leader it votes
// against. It then reports the end of its WAL. Changing the setting is not enough: the startup process reads it
// asynchronously and may even start a WAL receiver with the old value first. The proof is therefore based on the state
// of the startup process.
//
// First, waitReloaded establishes that the postmaster has loaded the empty setting and signaled the startup process. If
// a session then sees the startup process sleeping between two attempts to fetch WAL (freezeWait), two facts follow. It
// has stopped the WAL receiver and read all local WAL, and it will reload the configuration as soon as it wakes up.
//
// The startup process sleeps only after an attempt that was shorter than wal_retrieve_retry_interval. If the WAL ends
// in a large incomplete record, each attempt reads that record again, and it may never sleep. The proof then lengthens
// the interval. A reload or a promotion ends the sleep, and the next WriteConfig restores the setting.

const (
	freezeWait = "RecoveryRetrieveRetryInterval"
	// freezeProofTimeout limits one call. The record remains, and the next call continues.
	freezeProofTimeout = 2 * time.Second
	// rereadTimeout is how long the startup process may be awake without progress before the interval is lengthened.
	rereadTimeout = 250 * time.Millisecond
	// longRetryInterval is longer than it takes to read the largest possible record.
	longRetryInterval = "1min"
	// conflictCancelInterval is the interval at which sessions that block replay are canceled.
	conflictCancelInterval = 20 * time.Millisecond
)

// Errors returned by Freeze.
var (
	// ErrNotProven means that the freeze has not been confirmed yet. The record remains, and the caller should retry.
	ErrNotProven = errors.New("could not confirm that WAL receiving has stopped")
	// ErrRestoring accompanies ErrNotProven when the startup process is blocked in restore_command, perhaps because the
	// archive failed along with the leader. It does not reload settings in that state, so only a restart helps.
	ErrRestoring = errors.New("restore_command is hanging")
	// ErrCannotFreeze means that the server cannot freeze in its current state, for example because it is a primary.
	ErrCannotFreeze = errors.New("freezing is not possible")
)

// Frozen is the end of a frozen member's WAL. Everything it has acknowledged precedes this position, and it will
// receive no more.
type Frozen struct {
	Timeline pgstate.Timeline
	LSN      pgstate.LSN
	// StartTime is the start time of the postmaster for which the freeze was confirmed.
	StartTime time.Time
}

// Freezer stops a standby from receiving WAL, proves that it has stopped, and keeps the record of the freeze.
type Freezer struct {
	*instance
	config *ConfigFiles
	status *Status
	wal    *WALFiles

	// rereading is true if the last call has loaded the long retry interval and ended without a proof.
	rereading atomic.Bool
}

// Freeze stops a running standby from receiving WAL. It durably writes the record and then the configuration, reloads
// the server, and confirms that no WAL receiver is running or will start. It cancels queries that block replay and
// resumes a paused replay. Freeze is idempotent. After any error the freeze is unconfirmed, and the member must not
// vote.
func (f *Freezer) Freeze(ctx context.Context, rec FreezeRecord, reload Reload) (Frozen, error) {
	begun := time.Now()
	if err := f.freezable(ctx, rec); err != nil {
		return Frozen{}, fmt.Errorf("could not freeze the standby for quorum failover: %w", err)
	}
	if err := f.writeFreezeRecord(rec); err != nil {
		return Frozen{}, fmt.Errorf("could not freeze the standby for quorum failover: %w", err)
	}
	changed, err := f.config.freezeFiles()
	if err != nil {
		return Frozen{}, fmt.Errorf("could not freeze the standby for quorum failover: %w", err)
	}
	// A reload cancels the next sleep, so a reload in each call would hide an attempt that outlasts the call.
	if rereading := f.rereading.Swap(false); changed || !rereading {
		if err := reload(ctx); err != nil {
			return Frozen{}, fmt.Errorf("could not freeze the standby for quorum failover: %w: reload failed: %w",
				ErrNotProven, err)
		}
	}
	out, err := f.proveFrozen(ctx, reload)
	if err != nil {
		return Frozen{}, fmt.Errorf("could not freeze the standby for quorum failover: %w", err)
	}
	f.rereading.Store(false)
	f.log.Info("frozen", zap.String("leader", rec.Leader), zap.Int64("leader_revision", rec.LeaderRevision),
		zap.Stringer("lsn", out.LSN), zap.Uint32("timeline", uint32(out.Timeline)),
		zap.Duration("took", time.Since(begun)))
	return out, nil
}

// freezable checks the preconditions before anything is written. It skips the server checks if a record already exists.
func (f *Freezer) freezable(ctx context.Context, rec FreezeRecord) error {
	if rec.LeaderRevision == 0 {
		return fmt.Errorf("%w: the revision of the leader key is unknown", ErrCannotFreeze)
	}
	old, err := f.FreezeRecord()
	if err != nil || old != nil {
		return nil //nolint:nilerr // an unreadable record is replaced by this one
	}
	o, err := f.status.Observe(ctx)
	if err != nil {
		return fmt.Errorf("%w: PostgreSQL must be running to vote: %w", ErrNotProven, err)
	}
	if o.Role != pgstate.RoleStandby {
		return fmt.Errorf("%w: the server is a %s", ErrCannotFreeze, o.Role)
	}
	return nil
}

// freezeFiles clears the settings that fetch WAL, in every file that may contain them.
func (cf *ConfigFiles) freezeFiles() (changed bool, err error) {
	cf.files.Lock()
	defer cf.files.Unlock()
	w := configWriter{config: cf}
	if err := w.cleanAutoConf(); err != nil {
		return false, err
	}
	frozen := map[string]string{
		"primary_conninfo": "", "primary_slot_name": "", "restore_command": "",
		"recovery_min_apply_delay": "0", // a delay would stall the startup process, and with it the proof
	}
	was, err := cf.patchConfig(frozen)
	return len(w.changed.Written) > 0 || !maps.Equal(was, frozen), err
}

// frozenRow is the result of frozenQuery.
type frozenRow struct {
	Recovery          bool
	Conninfo, Restore string
	StartupPID        int
	WaitType, Wait    string
	Receivers         int
	Receive, Replay   string
	Paused            bool
	Start             time.Time
}

const frozenQuery = `
SELECT pg_is_in_recovery(), current_setting('primary_conninfo'), current_setting('restore_command'),
 COALESCE(s.pid, 0), COALESCE(s.wait_event_type, ''), COALESCE(s.wait_event, ''),
 (SELECT count(*) FROM pg_stat_get_activity(NULL) a WHERE a.backend_type = 'walreceiver')::int
 + (SELECT count(*) FROM pg_stat_get_wal_receiver() w WHERE w.pid IS NOT NULL)::int,
 COALESCE(pg_last_wal_receive_lsn()::text, '0/0'), COALESCE(pg_last_wal_replay_lsn()::text, '0/0'),
 pg_is_in_recovery() AND pg_is_wal_replay_paused(), pg_postmaster_start_time()
FROM (SELECT 1) one LEFT JOIN pg_stat_activity s ON s.backend_type = 'startup'`

func (f *Freezer) readFrozenRow(ctx context.Context) (frozenRow, error) {
	var r frozenRow
	err := f.status.withConn(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, frozenQuery).Scan(&r.Recovery, &r.Conninfo, &r.Restore, &r.StartupPID, &r.WaitType,
			&r.Wait,
			&r.Receivers, &r.Receive, &r.Replay, &r.Paused, &r.Start)
	})
	return r, err
}

// notFrozenReason returns why the row does not show a frozen server, or "" if it does.
func (r frozenRow) notFrozenReason() string {
	switch {
	case r.Receivers > 0:
		return "a WAL receiver is still running" + r.replayProgress()
	case r.StartupPID == 0:
		return "the startup process was not found"
	case r.Wait != freezeWait:
		return fmt.Sprintf("the startup process has wait event %q and is not yet waiting for WAL%s",
			strings.TrimSpace(r.WaitType+" "+r.Wait), r.replayProgress())
	}
	return ""
}

// replayProgress returns the positions of replay and reception as the suffix of a message.
func (r frozenRow) replayProgress() string {
	return fmt.Sprintf(" (WAL is replayed up to %s and received up to %s)", r.Replay, r.Receive)
}

// blocked reports whether replay is waiting for a query or transaction.
func (r frozenRow) blocked() bool {
	pinned := r.Wait == "BufferPin" || r.Wait == "BufferCleanup" // renamed in version 19
	return r.WaitType == "Lock" || pinned || strings.HasPrefix(r.Wait, "RecoveryConflict")
}

// proveFrozen polls until two consecutive observations show the same frozen state.
func (f *Freezer) proveFrozen(ctx context.Context, reload Reload) (Frozen, error) {
	ctx, cancel := context.WithTimeout(ctx, freezeProofTimeout)
	defer cancel()
	if err := f.status.waitReloaded(ctx,
		"SELECT current_setting('primary_conninfo') = '' AND current_setting('restore_command') = ''"); err != nil {
		return Frozen{}, fmt.Errorf("%w: %w", ErrNotProven, err)
	}
	var before *frozenRow
	var freed, restores time.Time
	begun := time.Now()
	replayed := ""
	advanced := begun
	lengthened := false
	for why := "no observation yet"; ; {
		row, err := f.readFrozenRow(ctx)
		if err != nil {
			return Frozen{}, fmt.Errorf("%w: %s: %w", ErrNotProven, why, err)
		}
		if !row.Recovery {
			return Frozen{}, fmt.Errorf("%w: the server is no longer a standby", ErrCannotFreeze)
		}
		if row.Conninfo != "" || row.Restore != "" {
			return Frozen{}, fmt.Errorf("%w: primary_conninfo or restore_command was set again externally",
				ErrNotProven)
		}
		why = row.notFrozenReason()
		if why == "" && before != nil && *before == row {
			return f.frozenAt(row)
		}
		before = nil
		if why == "" {
			before = &row
		}
		if row.Replay != replayed || row.Receivers > 0 || why == "" {
			replayed, advanced = row.Replay, time.Now()
		} else if !lengthened && time.Since(advanced) > rereadTimeout {
			lengthened = true
			f.lengthenRetryInterval(ctx, reload)
		}
		if time.Since(freed) > conflictCancelInterval {
			freed = time.Now()
			f.unblockReplay(ctx, row)
		}
		switch {
		case f.status.startupWait(row.Wait) != "RestoreCommand":
			restores = time.Time{}
		case restores.IsZero():
			restores = time.Now()
		case time.Since(restores) > freezeProofTimeout/2:
			return Frozen{}, fmt.Errorf("%w: %w", ErrNotProven, ErrRestoring)
		}
		// The interval grows to about 10 ms, so that polling does not compete with a long replay.
		if err := wait.For(ctx, time.Millisecond+time.Since(begun)/200); err != nil {
			return Frozen{}, fmt.Errorf("%w: %s: %w", ErrNotProven, why, err)
		}
	}
}

// lengthenRetryInterval makes the startup process sleep after its next attempt to read WAL. It reloads only if the
// setting changes, because each reload wakes the process. Errors are only logged; the next call retries.
func (f *Freezer) lengthenRetryInterval(ctx context.Context, reload Reload) {
	const name = "wal_retrieve_retry_interval"
	f.config.files.Lock()
	was, err := f.config.patchConfig(map[string]string{name: longRetryInterval})
	f.config.files.Unlock()
	if err == nil && was[name] != longRetryInterval {
		f.log.Info("WAL replay is not advancing; raising wal_retrieve_retry_interval until the failover ends")
		err = reload(ctx)
	}
	if err != nil {
		f.log.Warn("could not raise wal_retrieve_retry_interval", zap.Error(err))
	}
	f.rereading.Store(err == nil)
}

// frozenAt returns the end of the WAL, which is the higher of the flushed and the replayed LSN. If no WAL receiver has
// run under this postmaster, all local WAL has been replayed, or the startup process would not be waiting for more.
func (f *Freezer) frozenAt(row frozenRow) (Frozen, error) {
	receive, err1 := pgstate.ParseLSN(row.Receive)
	replay, err2 := pgstate.ParseLSN(row.Replay)
	if err := errors.Join(err1, err2); err != nil {
		return Frozen{}, fmt.Errorf("%w: %w", ErrNotProven, err)
	}
	out := Frozen{LSN: max(receive, replay), StartTime: row.Start}
	if out.LSN == 0 {
		return out, fmt.Errorf("%w: PostgreSQL reports no WAL position", ErrNotProven)
	}
	tl, err := f.wal.WALTimeline(out.LSN)
	if err != nil || tl == 0 {
		return out, errors.Join(fmt.Errorf("%w: the timeline is unknown", ErrNotProven), err)
	}
	out.Timeline = tl
	return out, nil
}

// UnblockReplay cancels the sessions that block replay on a standby that is about to be promoted, such as a long query
// or a lock holder. With max_standby_streaming_delay = -1, the promotion would otherwise wait for them to finish.
func (f *Freezer) UnblockReplay(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*observeTimeout) // do not block on an unresponsive server
	defer cancel()
	if row, err := f.readFrozenRow(ctx); err == nil && row.Recovery {
		f.unblockReplay(ctx, row)
	}
}

// unblockReplay resumes a replay that is paused or blocked by a session. The startup process does not reload settings
// in that state, and a voter must be able to become the leader. Errors are only logged; the caller notices the lack of
// progress.
func (f *Freezer) unblockReplay(ctx context.Context, row frozenRow) {
	if row.Paused {
		err := f.status.withConn(ctx, func(conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, "SELECT pg_wal_replay_resume()")
			return err
		})
		f.log.Warn("resumed paused WAL replay because this standby may be promoted", zap.Error(err))
	}
	query, args := cancelBlockers, []any{row.StartupPID, row.WaitType == "Lock"}
	if row.Wait == "ProcSignalBarrier" {
		query, args = terminateBarrierBlockers, nil
	} else if !row.blocked() {
		return
	}
	var n int
	err := f.status.withConn(ctx, func(conn *pgx.Conn) error { return conn.QueryRow(ctx, query, args...).Scan(&n) })
	if err != nil {
		f.log.Warn("could not cancel the sessions that block WAL replay", zap.Error(err))
	} else if n > 0 {
		f.log.Warn("canceled sessions that blocked WAL replay because this standby may be promoted",
			zap.Int("sessions", n))
	}
}

// terminateBarrierBlockers ends the sessions that cannot acknowledge a signal of the startup process, because their
// client does not read a result or does not finish its login. The replay of DROP DATABASE waits for all processes in
// this way, and from version 19 so does every promotion.
const terminateBarrierBlockers = `
SELECT count(pg_terminate_backend(a.pid))::int FROM pg_stat_activity a
WHERE a.wait_event = 'ClientWrite' OR a.wait_event = 'ClientRead' AND a.state = 'starting'`

// cancelBlockers cancels the holders of the lock that replay is waiting for or, for other conflicts, all transactions.
// Sessions that are idle in a transaction or blocked writing to their client do not react to a cancel request and are
// terminated.
const cancelBlockers = `
SELECT count(CASE WHEN a.state = 'active' AND a.wait_event IS DISTINCT FROM 'ClientWrite' THEN pg_cancel_backend(a.pid) ELSE pg_terminate_backend(a.pid) END)::int
FROM pg_stat_activity a
WHERE a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND (a.xact_start IS NOT NULL OR a.backend_xmin IS NOT NULL)
 AND (NOT $2::boolean OR a.pid IN (
  SELECT h.pid FROM pg_locks h JOIN pg_locks w ON h.locktype = w.locktype AND h.database IS NOT DISTINCT FROM w.database
   AND h.relation IS NOT DISTINCT FROM w.relation WHERE h.granted AND NOT w.granted AND w.pid = $1))`

// freezeFile is the freeze record in the state directory. After any crash, it shows that this member may have voted,
// and against which leader (docs/development/proofs.md, hazard 2).
const freezeFile = "freeze.json"

// FreezeRecord records that this member stopped following the holder of a leader key in order to vote.
type FreezeRecord struct {
	Epoch          uint64 `json:"epoch"`
	LeaderRevision int64  `json:"leader_revision"`
	Leader         string `json:"leader"`
	// Since is when the freeze began. It is zero if the host has rebooted since, because that resets the clock.
	Since     time.Duration `json:"since"`
	Abandoned int           `json:"abandoned"` // consecutive earlier freezes that were abandoned
}

// ErrFrozen is returned when a freeze record forbids following the upstream.
var ErrFrozen = errors.New("replication is frozen for a quorum failover vote")

type storedFreeze struct {
	FreezeRecord
	Name string `json:"name,omitempty"` // member name used in the vote
	Boot string `json:"boot"`
}

// FreezeRecord returns the current freeze record, or nil if there is none. An unreadable record is an error, and the
// member then remains frozen with respect to every leader.
func (f *Freezer) FreezeRecord() (*FreezeRecord, error) { return readFreezeRecord(f.Data) }

func readFreezeRecord(data *datadir.Dir) (*FreezeRecord, error) {
	var st storedFreeze
	err := data.LoadJSON(freezeFile, &st)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // a missing record is the normal case
	}
	if err == nil && st.LeaderRevision == 0 {
		err = errors.New("the leader revision is missing")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: could not read the freeze record: %w", ErrFrozen, err)
	}
	if st.Boot != bootID() {
		st.Since = 0
	}
	return &st.FreezeRecord, nil
}

// FrozenName returns the name under which the member with this state directory froze and may have voted, or "" if it is
// not frozen. If the member were renamed before withdrawing that vote, the vote would still count while the server is
// streaming again (docs/development/proofs.md, hazard 1).
func FrozenName(stateDir string) string {
	var st storedFreeze
	b, err := os.ReadFile(filepath.Join(stateDir, freezeFile))
	if err != nil || json.Unmarshal(b, &st) != nil {
		return ""
	}
	return st.Name
}

// writeFreezeRecord durably writes the record.
func (f *Freezer) writeFreezeRecord(rec FreezeRecord) error {
	err := f.Data.EnsureDir(f.opt.StateDir)
	if err == nil {
		err = f.Data.SaveJSON(freezeFile, storedFreeze{rec, f.opt.Name, bootID()})
	}
	if err != nil {
		return fmt.Errorf("could not update the freeze record: %w", err)
	}
	return nil
}

// RemoveFreezeRecord durably ends a freeze. Call it only when the vote is known to be withdrawn, or when this member is
// or follows a later leader. The configuration remains frozen until the next WriteConfig.
func (f *Freezer) RemoveFreezeRecord() error {
	if err := fsutil.Remove(filepath.Join(f.opt.StateDir, freezeFile)); err != nil {
		return fmt.Errorf("could not update the freeze record: %w", err)
	}
	return nil
}

// bootID returns the kernel's identifier for the current boot.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// checkFreeze guards every write of primary_conninfo. While a freeze record exists, the member may follow only a later
// leader than the one it voted against, and restore_command stays empty.
func (w *configWriter) checkFreeze() error {
	rec, err := readFreezeRecord(w.config.Data)
	if err == nil && rec == nil {
		return nil
	}
	w.restoreOff = true
	if !w.spec.Standby || w.spec.Frozen || w.spec.Upstream == nil {
		return nil // no upstream is configured, so the record does not matter
	}
	if err != nil {
		return err
	}
	if w.spec.LeaderRevision == 0 || w.spec.LeaderRevision == rec.LeaderRevision {
		return fmt.Errorf("%w: refusing to follow leader key revision %d, held by %s, through upstream %s", ErrFrozen,
			rec.LeaderRevision, rec.Leader, w.spec.Upstream)
	}
	return nil
}
