package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/fsutil"
)

// A voter freezes: it stops the walreceiver for good, so that it acknowledges nothing more to the
// leader it votes against, and then says where its log ends. The setting alone stops nothing: the
// startup process reads it when it comes to it, and until then it may even start a walreceiver with
// the old one. So the proof is where the startup process stands.
//
// First the postmaster is known to have loaded the empty setting, and to have signalled the startup
// process (waitReloaded). If a session then sees the startup process asleep between two tries to get
// more log (freezeWait), two things hold: on its way there it stopped the walreceiver and read all the
// local log, and the first thing that it does when it wakes is to read the new settings.

const (
	freezeWait = "RecoveryRetrieveRetryInterval"
	// freezeProofTime bounds one call; the record stays, and the next call goes on.
	freezeProofTime = 2 * time.Second
	// conflictPause is how often blockers of the replay are cancelled.
	conflictPause = 20 * time.Millisecond
)

// Errors of Freeze.
var (
	// ErrNotProven: the member is not yet seen to have frozen. The record stands; try again.
	ErrNotProven = errors.New("not proven to be frozen")
	// ErrRestoring comes with it: the startup process waits for a restore_command that does not end, perhaps because the
	// archive went with the leader. It reads no settings meanwhile; only a restart ends that.
	ErrRestoring = errors.New("restore_command does not end")
	// ErrCannotFreeze: this server cannot freeze as it is, such as a primary.
	ErrCannotFreeze = errors.New("cannot freeze")
)

// Frozen is where the log of a frozen member ends: everything that it ever acknowledged lies before,
// and no more will come.
type Frozen struct {
	Timeline election.Timeline
	LSN      election.LSN
	// StartTime of the server that this was proven for.
	StartTime time.Time
}

// Freeze stops this running standby from following anybody: it writes the record durably, then the
// files, has the server reload, and proves that no walreceiver runs and none will start. Queries
// that hold up the replay are cancelled, and a paused replay goes on. It may be repeated, also with
// the same record. Any error says that nothing is proven, and so that no vote may be cast.
func (s *Server) Freeze(ctx context.Context, rec FreezeRecord, reload Reload) (Frozen, error) {
	begun := time.Now()
	if err := s.freezable(ctx, rec); err != nil {
		return Frozen{}, fmt.Errorf("freeze: %w", err)
	}
	if err := s.writeFreezeRecord(rec); err != nil {
		return Frozen{}, fmt.Errorf("freeze: %w", err)
	}
	if err := s.freezeFiles(); err != nil {
		return Frozen{}, fmt.Errorf("freeze: %w", err)
	}
	if err := reload(ctx); err != nil {
		return Frozen{}, fmt.Errorf("freeze: %w: reload: %w", ErrNotProven, err)
	}
	out, err := s.proveFrozen(ctx)
	if err != nil {
		return Frozen{}, fmt.Errorf("freeze: %w", err)
	}
	s.log.Info("frozen", zap.String("leader", rec.Leader), zap.Int64("leader_revision", rec.LeaderRevision),
		zap.Stringer("lsn", out.LSN), zap.Uint32("timeline", uint32(out.Timeline)), zap.Duration("took", time.Since(begun)))
	return out, nil
}

// freezable refuses before anything is written, unless a record stands already.
func (s *Server) freezable(ctx context.Context, rec FreezeRecord) error {
	if rec.LeaderRevision == 0 {
		return fmt.Errorf("%w: the leader revision is not known", ErrCannotFreeze)
	}
	old, err := s.FreezeRecord()
	if err != nil || old != nil {
		return nil //nolint:nilerr // an unreadable record is replaced by this one
	}
	o, err := s.Observe(ctx)
	if err != nil {
		return fmt.Errorf("%w: only a running server votes: %w", ErrNotProven, err)
	}
	if o.Role != election.RoleStandby {
		return fmt.Errorf("%w: the server is a %s", ErrCannotFreeze, o.Role)
	}
	return nil
}

// freezeFiles empties the settings that bring log in, in every file that could hold them.
func (s *Server) freezeFiles() error {
	s.files.Lock()
	defer s.files.Unlock()
	w := configWriter{s: s}
	if err := w.cleanAutoConf(); err != nil {
		return err
	}
	_, err := s.patchConfig(map[string]string{
		"primary_conninfo": "", "primary_slot_name": "", "restore_command": "",
		"recovery_min_apply_delay": "0", // the proof waits for the startup process, which would sleep
	})
	return err
}

// frozenRow is one look at the server.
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

func (s *Server) readFrozenRow(ctx context.Context) (frozenRow, error) {
	var r frozenRow
	err := s.withKept(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, frozenQuery).Scan(&r.Recovery, &r.Conninfo, &r.Restore, &r.StartupPID, &r.WaitType, &r.Wait,
			&r.Receivers, &r.Receive, &r.Replay, &r.Paused, &r.Start)
	})
	return r, err
}

// still says why the row does not show a frozen server; empty if it does.
func (r frozenRow) still() string {
	switch {
	case r.Receivers > 0:
		return "a walreceiver runs"
	case r.StartupPID == 0:
		return "no startup process is seen"
	case r.Wait != freezeWait:
		return fmt.Sprintf("the startup process is at %q, not waiting for more WAL", strings.TrimSpace(r.WaitType+" "+r.Wait))
	}
	return ""
}

// blocked says that the replay waits for somebody's query or transaction.
func (r frozenRow) blocked() bool {
	return r.WaitType == "Lock" || r.WaitType == "BufferPin" || strings.HasPrefix(r.Wait, "RecoveryConflict")
}

// proveFrozen looks until two looks in a row show the same frozen server.
func (s *Server) proveFrozen(ctx context.Context) (Frozen, error) {
	ctx, cancel := context.WithTimeout(ctx, freezeProofTime)
	defer cancel()
	if err := s.waitReloaded(ctx,
		"SELECT current_setting('primary_conninfo') = '' AND current_setting('restore_command') = ''"); err != nil {
		return Frozen{}, fmt.Errorf("%w: %w", ErrNotProven, err)
	}
	var before *frozenRow
	var freed, restores time.Time
	for why := "nothing was seen"; ; {
		row, err := s.readFrozenRow(ctx)
		if err != nil {
			return Frozen{}, fmt.Errorf("%w: %s: %w", ErrNotProven, why, err)
		}
		if !row.Recovery {
			return Frozen{}, fmt.Errorf("%w: the server is no standby any more", ErrCannotFreeze)
		}
		if row.Conninfo != "" || row.Restore != "" {
			return Frozen{}, fmt.Errorf("%w: somebody changed the settings back", ErrNotProven)
		}
		if why = row.still(); why == "" && before != nil && *before == row {
			return s.frozenAt(row)
		}
		before = nil
		if why == "" {
			before = &row
		}
		if time.Since(freed) > conflictPause {
			freed = time.Now()
			s.freeReplay(ctx, row)
		}
		switch {
		case row.Wait != "RestoreCommand":
			restores = time.Time{}
		case restores.IsZero():
			restores = time.Now()
		case time.Since(restores) > freezeProofTime/2:
			return Frozen{}, fmt.Errorf("%w: %w", ErrNotProven, ErrRestoring)
		}
		if err := pause(ctx, time.Millisecond); err != nil {
			return Frozen{}, fmt.Errorf("%w: %s: %w", ErrNotProven, why, err)
		}
	}
}

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// frozenAt makes the result. What a walreceiver of this postmaster made durable counts as well as
// what was replayed; without one, all that there is was replayed, or the startup process would not
// ask for more.
func (s *Server) frozenAt(row frozenRow) (Frozen, error) {
	receive, err1 := election.ParseLSN(row.Receive)
	replay, err2 := election.ParseLSN(row.Replay)
	if err := errors.Join(err1, err2); err != nil {
		return Frozen{}, fmt.Errorf("%w: %w", ErrNotProven, err)
	}
	out := Frozen{LSN: max(receive, replay), StartTime: row.Start}
	if out.LSN == 0 {
		return out, fmt.Errorf("%w: the server does not know its position", ErrNotProven)
	}
	tl, err := s.WALTimeline(out.LSN)
	if err != nil || tl == 0 {
		return out, errors.Join(fmt.Errorf("%w: the timeline is not known", ErrNotProven), err)
	}
	out.Timeline = tl
	return out, nil
}

// FreeReplay ends what holds up the replay of a standby that is to lead: a report that needs rows which the log removes,
// a lock. With max_standby_streaming_delay = -1 the promotion would wait for the end of that report.
func (s *Server) FreeReplay(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*observeTimeout) // a server that hangs holds nobody up
	defer cancel()
	if row, err := s.readFrozenRow(ctx); err == nil && row.Recovery {
		s.freeReplay(ctx, row)
	}
}

// freeReplay lets a replay go on that waits for a session or for an operator: the startup process
// reads no settings meanwhile, and a voter must be able to lead. Errors show as no progress.
func (s *Server) freeReplay(ctx context.Context, row frozenRow) {
	if row.Paused {
		err := s.withKept(ctx, func(conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, "SELECT pg_wal_replay_resume()")
			return err
		})
		s.log.Warn("replay was paused, it goes on: this member may have to lead", zap.Error(err))
	}
	if !row.blocked() {
		return
	}
	var n int
	err := s.withKept(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, cancelBlockers, row.StartupPID, row.WaitType == "Lock").Scan(&n)
	})
	s.log.Warn("sessions that held up the replay were cancelled: this member may have to lead", zap.Int("sessions", n), zap.Error(err))
}

// cancelBlockers cancels what may hold up the replay: holders of the lock it waits for, or else
// every transaction. A session between two statements of a transaction has nothing to cancel, and one whose client reads no more does not hear it.
const cancelBlockers = `
SELECT count(CASE WHEN a.state = 'active' AND a.wait_event IS DISTINCT FROM 'ClientWrite' THEN pg_cancel_backend(a.pid) ELSE pg_terminate_backend(a.pid) END)::int
FROM pg_stat_activity a
WHERE a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND (a.xact_start IS NOT NULL OR a.backend_xmin IS NOT NULL)
 AND (NOT $2::boolean OR a.pid IN (
  SELECT h.pid FROM pg_locks h JOIN pg_locks w ON h.locktype = w.locktype AND h.database IS NOT DISTINCT FROM w.database
   AND h.relation IS NOT DISTINCT FROM w.relation WHERE h.granted AND NOT w.granted AND w.pid = $1))`

// freezeFile is the record of a freeze, in the state directory. Whoever reads it after any crash
// knows that this member may have voted, and against whom (docs/safety.md, hole 2).
const freezeFile = "freeze.json"

// FreezeRecord says that this member stopped following the holder of a leader key, to vote.
type FreezeRecord struct {
	Epoch          uint64 `json:"epoch"`
	LeaderRevision int64  `json:"leader_revision"`
	Leader         string `json:"leader"`
	// Since is when the freeze was begun; zero if that was before the machine last started, whose
	// clock began anew then.
	Since     election.Instant `json:"since"`
	Fruitless int              `json:"abandoned"` // freezes in a row before this one that came to nothing
}

// ErrFrozen says that a freeze record forbids to follow this upstream.
var ErrFrozen = errors.New("frozen by a vote")

type storedFreeze struct {
	FreezeRecord
	Name string `json:"name,omitempty"` // that the member votes under
	Boot string `json:"boot"`
}

// FreezeRecord returns the record of a freeze that was not ended; nil if there is none. A record
// that cannot be read is an error, and the member stays frozen against everybody.
func (s *Server) FreezeRecord() (*FreezeRecord, error) {
	var st storedFreeze
	err := s.Data.LoadJSON(freezeFile, &st)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // no record is the normal case
	}
	if err == nil && st.LeaderRevision == 0 {
		err = errors.New("it names no leader revision")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: freeze record: %w", ErrFrozen, err)
	}
	if st.Boot != bootID() {
		st.Since = 0
	}
	return &st.FreezeRecord, nil
}

// FrozenName is the name under which the member with this state directory froze, and may have voted; empty: it is not frozen.
// Renamed before that vote is withdrawn it would leave it behind, to be counted while its server follows again
// (docs/safety.md, hole 1).
func FrozenName(stateDir string) string {
	var st storedFreeze
	b, err := os.ReadFile(filepath.Join(stateDir, freezeFile))
	if err != nil || json.Unmarshal(b, &st) != nil {
		return ""
	}
	return st.Name
}

// writeFreezeRecord puts the record down, durably.
func (s *Server) writeFreezeRecord(rec FreezeRecord) error {
	err := s.Data.EnsureDir(s.opt.StateDir)
	if err == nil {
		err = s.Data.SaveJSON(freezeFile, storedFreeze{rec, s.opt.Name, bootID()})
	}
	if err != nil {
		return fmt.Errorf("freeze record: %w", err)
	}
	return nil
}

// RemoveFreezeRecord ends a freeze, durably: the vote is known to be withdrawn, or this member
// follows, or is, the leader that came after. The files stay frozen until the next WriteConfig.
func (s *Server) RemoveFreezeRecord() error {
	if err := fsutil.Remove(filepath.Join(s.opt.StateDir, freezeFile)); err != nil {
		return fmt.Errorf("freeze record: %w", err)
	}
	return nil
}

// bootID tells one run of the machine from the next.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// checkFreeze is the one gate to primary_conninfo: while a freeze record stands, a member follows
// nobody but for a leader that came after the one it voted against, and restores nothing.
func (w *configWriter) checkFreeze() error {
	rec, err := w.s.FreezeRecord()
	if err == nil && rec == nil {
		return nil
	}
	w.restoreOff = true
	if !w.spec.Standby || w.spec.Frozen || w.spec.Upstream == nil {
		return nil // nobody is followed, whatever the record says
	}
	if err != nil {
		return err
	}
	if w.spec.LeaderRevision == 0 || w.spec.LeaderRevision == rec.LeaderRevision {
		return fmt.Errorf("%w: revision %d of the leader key, held by %s: not to be followed, also by way of %s", ErrFrozen, rec.LeaderRevision, rec.Leader, w.spec.Upstream)
	}
	return nil
}
