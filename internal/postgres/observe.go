package postgres

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/procfs"
)

// Observation is the state of the local server, read with one SQL statement. Fields with a JSON name are decoded
// directly from the result, and null leaves the zero value.
type Observation struct {
	Role      pgstate.Role     `json:"-"`
	Timeline  pgstate.Timeline `json:"-"` // zero if not yet known on a standby
	SystemID  uint64           `json:"-"`
	Version   int              `json:"-"` // server_version_num, for example 150004
	StartTime time.Time        `json:"start"`
	// CheckpointerPID changes when the postmaster reinitializes shared memory after a backend crash.
	CheckpointerPID int `json:"ckpt_pid"`

	// WriteLSN is the end of WAL written by a primary; zero on a standby.
	WriteLSN pgstate.LSN `json:"write"`
	// FlushLSN is the end of WAL flushed by a primary; zero on a standby.
	FlushLSN pgstate.LSN `json:"flush"`
	// ReceiveLSN is the end of WAL flushed by a WAL receiver of this postmaster. It is zero if none has run since the
	// start, which does not mean that nothing was ever received (docs/development/proofs.md, hazard 9).
	ReceiveLSN pgstate.LSN `json:"receive"`
	// WrittenLSN is the end of WAL written, but not necessarily flushed, by the running WAL receiver.
	WrittenLSN pgstate.LSN `json:"-"`
	ReplayLSN  pgstate.LSN `json:"replay"`
	// ReplayTime is the commit time of the last replayed transaction; zero if none. A promoted server keeps it.
	ReplayTime time.Time `json:"replay_time"`
	// ReplayPaused is PostgreSQL's pause state: "not paused", "pause requested" or "paused".
	ReplayPaused string `json:"paused"`
	// ReplayDelayed is true if recovery_min_apply_delay is set.
	ReplayDelayed bool `json:"delayed"`
	// WalReceiver is nil unless a WAL receiver has connected to its upstream. Only PostgreSQL 19 lists one before
	// that, without a sender_host, and the query omits that row.
	WalReceiver *WalReceiver `json:"-"`
	// StartupWait is the wait event of the startup process, or "" if it is busy or has exited.
	// "RecoveryRetrieveRetryInterval" and "RecoveryWalStream" mean that it has read all available WAL.
	StartupWait string `json:"startup"`

	// CheckpointTimeline is the timeline of the last checkpoint in pg_control. After a promotion, it lags behind
	// Timeline until the first checkpoint (row D-32).
	CheckpointTimeline pgstate.Timeline `json:"ckpt_tli"`
	// RedoLSN is the redo location of that checkpoint. The server retains WAL from there on.
	RedoLSN pgstate.LSN `json:"redo"`

	// PrimaryConnInfo, RestoreCommand and SyncNames are the values this server has loaded.
	PrimaryConnInfo string    `json:"conninfo"`
	RestoreCommand  string    `json:"restore"`
	SyncNames       string    `json:"sync"`
	ConfLoadTime    time.Time `json:"loaded"`

	// Lowered is the number of server, database, role and subscription settings that make commits wait for less than a
	// standby's flush. It is counted only while synchronous_standby_names is set, and all but the server's are as of the
	// last call of WriteProblems.
	Lowered int `json:"lowered"`

	// StandbyWait is how long the standbys have confirmed nothing since a commit was observed to wait for them.
	StandbyWait time.Duration `json:"-"`

	// Commits is nil on a standby.
	Commits *pgstate.CommitPath `json:"commits"`

	PendingRestart []PendingSetting `json:"-"`
	Replication    []WalSender      `json:"senders"`
	Slots          []Slot           `json:"slots"`
}

// ReadAll reports whether a standby has read all its local WAL. Only then does it request more, and only then is its
// position known.
func (o *Observation) ReadAll() bool { return o.WaitsForWAL() || o.ReceiveLSN != 0 }

// WaitsForWAL reports whether a standby has replayed all its WAL, and waits for a WAL receiver or its next attempt.
func (o *Observation) WaitsForWAL() bool {
	switch o.StartupWait {
	case "RecoveryRetrieveRetryInterval", "RecoveryWalStream", "RecoveryWalAll":
		return true
	}
	return false
}

// WalReceiver is the row of pg_stat_wal_receiver. A receiver that waits for its upstream to reach the start point is
// "connecting", as in PostgreSQL 19. Older versions call that "streaming".
type WalReceiver struct {
	PID          int         `json:"pid"`
	Status       string      `json:"status"`     // streaming, starting, connecting, waiting, restarting, stopping
	LatestEndLSN pgstate.LSN `json:"latest_end"` // end of WAL last reported by the sender
	Port         int         `json:"port"`
	Slot         string      `json:"slot"`
	// LastMessage is when the last message of the sender arrived, on the server's clock.
	LastMessage time.Time `json:"last_message"`
}

// PendingSetting is a parameter whose new value requires a restart.
type PendingSetting struct {
	Name    string `json:"name"`
	Current string `json:"current"`
	New     string `json:"new"` // "?" if it was removed from the files, so that the default will apply
}

// WalSender is a row of pg_stat_replication.
type WalSender struct {
	PID             int         `json:"pid"`
	User            string      `json:"usename"`
	ApplicationName string      `json:"app"`
	ClientAddr      string      `json:"addr"` // empty for a Unix socket
	State           string      `json:"state"`
	SyncState       string      `json:"sync_state"`
	SyncPriority    int         `json:"sync_priority"`
	SentLSN         pgstate.LSN `json:"sent"`
	FlushLSN        pgstate.LSN `json:"flush"`
	ReplayLSN       pgstate.LSN `json:"replay"`
	// AppliedLSN is the standby's replay position if synchronous_commit is remote_apply, and zero otherwise.
	AppliedLSN pgstate.LSN `json:"applied"`
	ReplyTime  time.Time   `json:"-"`

	member string // set by MemberNames.ResolveSenders if the member's name differs from its application name
}

// Slot is a row of pg_replication_slots.
type Slot = pgstate.Slot

// observedRow is the result of the observation query.
type observedRow struct {
	Observation
	InRecovery bool             `json:"rec"`
	System     string           `json:"sysid"`
	WALFile    string           `json:"walfile"`
	MinTLI     pgstate.Timeline `json:"min_tli"`
	Waits      bool             `json:"waits"`
	Receiver   *struct {
		WalReceiver
		TLI     pgstate.Timeline `json:"tli"`
		Written pgstate.LSN      `json:"written"`
	} `json:"receiver"`
	Replies []time.Time       `json:"-"` // reply times, in the order of the senders
	Pending *[]PendingSetting `json:"pending"`
}

func (r observedRow) observation() (Observation, error) {
	o := r.Observation
	sysid, err := strconv.ParseInt(r.System, 10, 64)
	if err != nil {
		return o, fmt.Errorf("invalid system identifier %q: %w", r.System, err)
	}
	o.SystemID = uint64(sysid) // pg_control_system() returns it as a signed integer
	o.Role = pgstate.RolePrimary
	if r.InRecovery {
		o.Role, o.Timeline = pgstate.RoleStandby, max(o.CheckpointTimeline, r.MinTLI)
		if w := r.Receiver; w != nil {
			o.WalReceiver = &w.WalReceiver
			o.WrittenLSN = w.Written
			o.Timeline = max(o.Timeline, w.TLI)
		}
	} else {
		tli, err := strconv.ParseUint(r.WALFile[:min(8, len(r.WALFile))], 16, 32)
		if err != nil {
			return o, fmt.Errorf("invalid WAL file name %q: %w", r.WALFile, err)
		}
		o.Timeline = pgstate.Timeline(tli)
	}
	o.Replication = slices.Clone(o.Replication) // the row is cached for the next observation
	for i := range min(len(o.Replication), len(r.Replies)) {
		o.Replication[i].ReplyTime = r.Replies[i]
	}
	return o, nil
}

// observeTimeout is the statement_timeout of the observation query.
const observeTimeout = 2 * time.Second

// observer holds the persistent connection and the state cached for its lifetime.
type observer struct {
	token   chan struct{} // a lock that supports cancellation; guards the other fields
	conn    *pgx.Conn
	addr    *address // the last address that worked
	query   string
	version int
	loaded  time.Time // configuration load time for which pending was read
	pending []PendingSetting
	blocked standbyWait
	// timeline and begin are the primary's current timeline and its start LSN.
	timeline pgstate.Timeline
	begin    pgstate.LSN
	text     []byte      // the last raw result
	row      observedRow // text, decoded
}

func (o *observer) init() {
	o.token = make(chan struct{}, 1)
	o.token <- struct{}{}
}

// lock acquires the observer, or fails when ctx is done.
func (o *observer) lock(ctx context.Context) error {
	select {
	case <-o.token:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (o *observer) unlock() { o.token <- struct{}{} }

func (o *observer) close() {
	<-o.token
	o.drop()
	o.unlock()
}

func (o *observer) drop() {
	if o.conn != nil {
		closeConn(o.conn)
	}
	o.conn = nil
	o.pending = nil
	o.loaded = time.Time{}
	o.text = nil
}

// Status queries the state of the running server. It owns the persistent connection.
type Status struct {
	*instance
	conns *connector
	wal   *WALFiles

	obs observer
	// userSettings is the last result of readUserSettings. loweredByUsers counts those that weaken synchronous_commit.
	userSettings   atomic.Pointer[userSettings]
	loweredByUsers atomic.Int64
}

// Observe reads the state of the local server with one statement on a persistent connection, and reconnects if
// necessary. It returns ErrNotRunning if the server does not respond, ErrOtherServer if the server uses a different
// data directory, and otherwise the server's error.
func (s *Status) Observe(ctx context.Context) (Observation, error) {
	o := &s.obs
	if err := o.lock(ctx); err != nil {
		return Observation{}, fmt.Errorf("could not query PostgreSQL status: %w", err)
	}
	defer o.unlock()
	kept := o.conn != nil
	obs, err := s.observeOnce(ctx)
	var pg *pgconn.PgError
	if err != nil && kept && (!errors.As(err, &pg) || pg.Severity == "FATAL") && ctx.Err() == nil {
		// The broken connection may predate a restart and proves nothing about the current server, so retry once.
		obs, err = s.observeOnce(ctx)
	}
	if err != nil {
		return Observation{}, fmt.Errorf("could not query PostgreSQL status: %w", err)
	}
	if obs.Role == pgstate.RoleStandby {
		obs.StartupWait = s.startupWait(obs.StartupWait)
	}
	return obs, nil
}

// startupWait completes the wait event that the startup process has reported. Version 14 has none for restore_command.
func (s *Status) startupWait(reported string) string {
	if reported != "" || s.major() != 14 {
		return reported
	}
	f, _ := s.Data.ReadPIDFile() // PID 0 has no children
	for pid, title := range childTitles(f.PID) {
		if strings.Contains(title, ": startup") && len(procfs.Children(pid)) > 0 {
			return "RestoreCommand"
		}
	}
	return ""
}

func (s *Status) observeOnce(ctx context.Context) (Observation, error) {
	o := &s.obs
	if o.conn == nil {
		if err := s.observerConnect(ctx); err != nil {
			return Observation{}, err
		}
	}
	var loaded *time.Time
	if !o.loaded.IsZero() {
		loaded = &o.loaded
	}
	var text, replies []byte
	if err := o.conn.QueryRow(ctx, o.query, loaded).Scan(&text, &replies); err != nil {
		o.dropAfter(err)
		return Observation{}, err
	}
	row, err := o.read(text, replies)
	if err != nil {
		o.drop()
		return Observation{}, fmt.Errorf("could not decode the result: %w", err)
	}
	if row.Pending != nil {
		o.pending = *row.Pending
	}
	o.loaded = row.ConfLoadTime
	obs, err := row.observation()
	obs.Version, obs.PendingRestart = o.version, o.pending
	if obs.Role == pgstate.RolePrimary && obs.SyncNames != "" {
		obs.Lowered += int(s.loweredByUsers.Load())
	}
	s.markUnproven(&obs)
	if err == nil {
		obs.StandbyWait = o.blocked.observe(obs, row.Waits, time.Now())
	}
	if err != nil {
		o.dropAfter(err)
	}
	return obs, err
}

// read decodes a result, unless it is identical to the previous one. After an error the connection must be dropped.
func (o *observer) read(text, replies []byte) (observedRow, error) {
	if !bytes.Equal(text, o.text) {
		o.text, o.row = text, observedRow{}
		if err := json.Unmarshal(text, &o.row); err != nil {
			return observedRow{}, err
		}
	}
	row := o.row
	if replies != nil {
		if err := json.Unmarshal(replies, &row.Replies); err != nil {
			return observedRow{}, err
		}
	}
	return row, nil
}

func (s *Status) observerConnect(ctx context.Context) error {
	o := &s.obs
	conn, addr, err := s.conns.connectLocal(ctx, s.opt.Database, map[string]string{
		"statement_timeout": strconv.FormatInt(observeTimeout.Milliseconds(), 10),
		"lock_timeout":      "1000",
	}, o.addr)
	if err != nil {
		return err
	}
	var version string
	err = conn.QueryRow(ctx, "SELECT current_setting('server_version_num')",
		pgx.QueryExecModeSimpleProtocol).Scan(&version)
	if err == nil {
		o.version, err = strconv.Atoi(version)
	}
	if err != nil {
		closeConn(conn)
		return err
	}
	o.conn, o.addr = conn, &addr
	o.query = observeQuery(o.version)
	if conn.PgConn().ParameterStatus("server_encoding") == "SQL_ASCII" {
		// Names can contain any bytes. As text, one that is not UTF-8 would make the statement fail.
		o.query = "SELECT convert_to(q.status, 'SQL_ASCII'), q.replies FROM (" + o.query + ") q (status, replies)"
	}
	o.pending, o.loaded = nil, time.Time{}
	return nil
}

// ReceivedLSN returns the end of the WAL that this standby has flushed.
func (s *Status) ReceivedLSN(ctx context.Context) (pgstate.LSN, error) {
	o, err := s.Observe(ctx)
	if err != nil {
		return 0, err
	}
	if o.Role != pgstate.RoleStandby {
		return 0, fmt.Errorf("could not read the received LSN: the server is a %s", o.Role)
	}
	return max(o.ReceiveLSN, o.ReplayLSN), nil
}

// FlushedLSN returns the end of the WAL that this primary has flushed.
func (s *Status) FlushedLSN(ctx context.Context) (pgstate.LSN, error) {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	var lsn string
	if err := s.queryRow(ctx, "SELECT pg_current_wal_flush_lsn()::text", &lsn); err != nil {
		return 0, fmt.Errorf("could not read the flushed LSN: %w", err)
	}
	return pgstate.ParseLSN(lsn)
}

// observeQuery returns the statement of Observe for a server version. Parameters pending a restart are by far the most
// expensive part, so they are read only if the configuration load time differs from $1.
//
// The standbys' reply times are a separate column, because on an idle primary nothing else changes between
// observations.
func observeQuery(version int) string {
	r := strings.NewReplacer(
		"@failover", pick(version >= 170000, "s.failover", "false"),
		"@synced", pick(version >= 170000, "s.synced", "false"),
		"@invalidation", invalidationText(version),
		"@self", applicationName, // pgha cancels its probe commits deliberately
	)
	return r.Replace(observeText)
}

// invalidationText returns the expression for Slot.Invalidation. Version 16 also marks a slot that has lost its WAL as
// conflicting, but clears its restart_lsn.
func invalidationText(version int) string {
	switch {
	case version >= 170000:
		return "s.invalidation_reason"
	case version >= 160000:
		return "CASE WHEN s.conflicting AND s.restart_lsn IS NOT NULL THEN 'conflict with recovery' END"
	}
	return "NULL"
}

func pick(cond bool, a, b string) string {
	if cond {
		return a
	}
	return b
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

// observeText decides about the server's health, so it must not read anything whose size a user controls.
//
// Subtracting '0/0' turns an LSN into a number, which JSON can represent.
const observeText = `
SELECT json_build_object(
 'rec', r.rec,
 'sysid', (SELECT system_identifier::text FROM pg_control_system()),
 'start', pg_postmaster_start_time(),
 'ckpt_pid', (SELECT a.pid FROM ` + busyProcesses + ` a WHERE a.backend_type = 'checkpointer' LIMIT 1),
 'walfile', CASE WHEN NOT r.rec THEN pg_walfile_name(pg_current_wal_lsn()) END,
 'write', CASE WHEN NOT r.rec THEN pg_current_wal_lsn() - '0/0' END,
 'flush', CASE WHEN NOT r.rec THEN pg_current_wal_flush_lsn() - '0/0' END,
 'receive', CASE WHEN r.rec THEN pg_last_wal_receive_lsn() - '0/0' END,
 'replay', CASE WHEN r.rec THEN pg_last_wal_replay_lsn() - '0/0' END,
 'replay_time', pg_last_xact_replay_timestamp(),
 'paused', CASE WHEN r.rec THEN pg_get_wal_replay_pause_state() END,
 'delayed', current_setting('recovery_min_apply_delay') <> '0',
 'startup', CASE WHEN r.rec THEN
   (SELECT a.wait_event FROM ` + busyProcesses + ` a WHERE a.backend_type = 'startup' LIMIT 1) END,
 'ckpt_tli', k.timeline_id,
 'redo', k.redo_lsn - '0/0',
 'min_tli', CASE WHEN r.rec THEN (SELECT min_recovery_end_timeline FROM pg_control_recovery()) END,
 'conninfo', current_setting('primary_conninfo'),
 'restore', current_setting('restore_command'),
 'sync', current_setting('synchronous_standby_names'),
 'waits', CASE WHEN r.waits THEN EXISTS (SELECT
   FROM ` + busyProcesses + ` a WHERE a.wait_event = 'SyncRep' AND a.application_name <> '@self') END,
 'commits', CASE WHEN NOT r.rec THEN ` + commitPathText + ` END,
 'lowered', (r.waits AND current_setting('synchronous_commit') NOT IN ('on', 'remote_apply'))::int,
 'loaded', pg_conf_load_time(),
 'receiver', CASE WHEN r.rec THEN (SELECT json_build_object(
   'pid', w.pid, 'tli', w.received_tli,
   'status', COALESCE((SELECT 'connecting' FROM pg_stat_get_activity(w.pid) a
     WHERE a.wait_event = 'WalReceiverUpstreamCatchup'), w.status),
   'written', w.written_lsn - '0/0', 'latest_end', w.latest_end_lsn - '0/0',
   'slot', w.slot_name, 'port', w.sender_port, 'last_message', w.last_msg_receipt_time)
   FROM pg_stat_wal_receiver w WHERE w.sender_host IS NOT NULL) END,
 'senders', s.senders,
 'slots', (SELECT json_agg(json_build_object(
   'name', s.slot_name, 'physical', s.slot_type = 'physical',
   'temporary', s.temporary, 'active', s.active, 'active_pid', s.active_pid,
   'restart', s.restart_lsn - '0/0', 'wal_status', s.wal_status, 'confirmed', s.confirmed_flush_lsn - '0/0', 'database', s.database, 'plugin', s.plugin,
   'xmin', s.xmin IS NOT NULL OR s.slot_type = 'physical' AND s.catalog_xmin IS NOT NULL,
   'database_id', s.datoid::bigint, 'two_phase', s.two_phase,
   'failover', @failover, 'synced', @synced, 'invalidation', @invalidation) ORDER BY s.slot_name)
   FROM pg_replication_slots s),
 'pending', CASE WHEN pg_conf_load_time() IS DISTINCT FROM $1::timestamptz THEN
   COALESCE((SELECT json_agg(json_build_object(
     'name', g.name, 'current', current_setting(g.name),
     'new', COALESCE((SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = g.name
        ORDER BY f.seqno DESC LIMIT 1), '?')) ORDER BY g.name)
     FROM pg_settings g WHERE g.pending_restart AND g.name !~ '^(data_directory$|recovery_target)'), '[]'::json) END
)::text, s.replies::text
FROM pg_control_checkpoint() k, (SELECT pg_is_in_recovery() AS rec,
  NOT pg_is_in_recovery() AND current_setting('synchronous_standby_names') <> '' AS waits OFFSET 0) r,
 (SELECT json_agg(json_build_object(
   'pid', p.pid, 'usename', p.usename, 'app', p.application_name, 'addr', host(p.client_addr),
   'state', p.state, 'sync_state', p.sync_state, 'sync_priority', p.sync_priority,
   'sent', p.sent_lsn - '0/0', 'flush', p.flush_lsn - '0/0', 'replay', p.replay_lsn - '0/0',
   'applied', CASE WHEN current_setting('synchronous_commit') = 'remote_apply' THEN p.replay_lsn - '0/0' END)
   ORDER BY p.application_name, p.pid) AS senders,
  json_agg(p.reply_time ORDER BY p.application_name, p.pid) AS replies
  FROM ` + walSenders + ` p) s`

// withConn runs fn on the persistent connection that Observe also uses. An error closes the connection.
func (s *Status) withConn(ctx context.Context, fn func(*pgx.Conn) error) error {
	o := &s.obs
	if err := o.lock(ctx); err != nil {
		return err
	}
	defer o.unlock()
	if o.conn == nil {
		if err := s.observerConnect(ctx); err != nil {
			return err
		}
	}
	err := fn(o.conn)
	if err != nil {
		o.dropAfter(err)
	}
	return err
}

// queryRow runs a single-row query on the persistent connection.
func (s *Status) queryRow(ctx context.Context, query string, into ...any) error {
	return s.withConn(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(into...)
	})
}

// ObserveOrRead calls Observe, and falls back to ObserveFiles if the server responds with an error.
func (s *Status) ObserveOrRead(ctx context.Context) (Observation, error) {
	octx, cancel := context.WithTimeout(ctx, remoteTimeout) // limits only the query; reading the files may take longer
	defer cancel()
	o, err := s.Observe(octx)
	if _, refused := Refusal(err); refused {
		if o, ferr := s.wal.ObserveFiles(ctx, 0); ferr == nil {
			return o, nil
		}
	}
	return o, err
}
