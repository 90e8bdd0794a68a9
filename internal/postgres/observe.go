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
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/election"
)

// Observation is what the local server says about itself, all from one SQL statement. What has a name in JSON is taken over from the
// answer as it is, and null leaves the zero value.
type Observation struct {
	Role      election.Role     `json:"-"`
	Timeline  election.Timeline `json:"-"` // zero if a standby cannot tell yet
	SystemID  uint64            `json:"-"`
	Version   int               `json:"-"` // server_version_num, as 150004
	StartTime time.Time         `json:"start"`
	// CheckpointerPID is the process id of the checkpointer: another one after the postmaster made the
	// shared memory anew because a backend crashed.
	CheckpointerPID int `json:"ckpt_pid"`

	// WriteLSN is the end of WAL written by a primary; zero on a standby.
	WriteLSN election.LSN `json:"write"`
	// FlushLSN is the end of WAL that a primary has made durable; zero on a standby.
	FlushLSN election.LSN `json:"flush"`
	// ReceiveLSN is the end of WAL that a walreceiver of this postmaster made durable; zero if
	// none ran since the start, which is not the same as nothing received (docs/safety.md, hole 9).
	ReceiveLSN election.LSN `json:"receive"`
	// WrittenLSN is what the running walreceiver has written, perhaps not flushed.
	WrittenLSN election.LSN `json:"-"`
	ReplayLSN  election.LSN `json:"replay"`
	// ReplayTime is the commit time of the last replayed transaction; zero if none.
	ReplayTime time.Time `json:"replay_time"`
	// ReplayPaused is PostgreSQL's pause state: "not paused", "pause requested" or "paused".
	ReplayPaused string `json:"paused"`
	// WalReceiver is nil while none runs.
	WalReceiver *WalReceiver `json:"-"`
	// StartupWait is the wait event of the startup process, empty if it works or is gone. In
	// "RecoveryRetrieveRetryInterval" and "RecoveryWalStream" it has read all the WAL there is.
	StartupWait string `json:"startup"`

	// CheckpointTimeline is the timeline of the last checkpoint in pg_control: behind Timeline
	// on a primary until the first checkpoint after its promotion (row D-32).
	CheckpointTimeline election.Timeline `json:"ckpt_tli"`
	// RedoLSN is where the log of that checkpoint begins, from which on a server keeps it.
	RedoLSN election.LSN `json:"redo"`

	// PrimaryConnInfo, RestoreCommand and SyncNames are the values this server has loaded.
	PrimaryConnInfo string    `json:"conninfo"`
	RestoreCommand  string    `json:"restore"`
	SyncNames       string    `json:"sync"`
	ConfLoadTime    time.Time `json:"loaded"`

	// CancelledWaits counts the commits of which this look found that they were acknowledged without
	// their standbys. Lowered counts the settings (of the server, a database, a role) by which commits
	// wait for less than a standby's flush, where there is a set to wait for.
	CancelledWaits int `json:"-"`
	Lowered        int `json:"lowered"`

	PendingRestart []PendingSetting `json:"-"`
	Replication    []WalSender      `json:"senders"`
	Slots          []Slot           `json:"slots"`
}

// ReadAll says that a standby has read all the log that there is here: only then does it look for more, and
// only then is it known how far it is.
func (o *Observation) ReadAll() bool {
	switch o.StartupWait {
	case "RecoveryRetrieveRetryInterval", "RecoveryWalStream", "RecoveryWalAll":
		return true
	}
	return o.ReceiveLSN != 0
}

// WalReceiver is the row of pg_stat_wal_receiver.
type WalReceiver struct {
	PID          int          `json:"pid"`
	Status       string       `json:"status"`     // "streaming" is the steady one; also starting, waiting, restarting, stopping
	LatestEndLSN election.LSN `json:"latest_end"` // what the sender last said its end of WAL is
	LastMessage  time.Time    `json:"last_msg"`   // when the last message of the sender arrived
	Port         int          `json:"port"`
	Slot         string       `json:"slot"`
}

// PendingSetting is a setting whose new value waits for a restart.
type PendingSetting struct {
	Name    string `json:"name"`
	Current string `json:"current"`
	New     string `json:"new"` // "?" if the files no longer name it (the default will apply)
}

// WalSender is a row of pg_stat_replication.
type WalSender struct {
	PID             int          `json:"pid"`
	User            string       `json:"usename"`
	ApplicationName string       `json:"app"`
	ClientAddr      string       `json:"addr"` // empty for a Unix socket
	State           string       `json:"state"`
	SyncState       string       `json:"sync_state"`
	SyncPriority    int          `json:"sync_priority"`
	SentLSN         election.LSN `json:"sent"`
	FlushLSN        election.LSN `json:"flush"`
	// AppliedLSN is what it has replayed, if commits here wait for that (synchronous_commit is remote_apply); else zero.
	AppliedLSN election.LSN `json:"applied"`
	ReplyTime  time.Time    `json:"-"`
}

// Slot is a row of pg_replication_slots.
type Slot = election.Slot

// observedRow is the statement's answer.
type observedRow struct {
	Observation
	InRecovery bool              `json:"rec"`
	System     string            `json:"sysid"`
	WALFile    string            `json:"walfile"`
	MinTLI     election.Timeline `json:"min_tli"`
	Waits      []observedWait    `json:"waits"`
	Receiver   *struct {
		WalReceiver
		TLI     election.Timeline `json:"tli"`
		Written election.LSN      `json:"written"`
	} `json:"receiver"`
	Replies []time.Time       `json:"-"` // of the senders, in their order
	Pending *[]PendingSetting `json:"pending"`
}

func (r observedRow) observation() (Observation, error) {
	o := r.Observation
	sysid, err := strconv.ParseInt(r.System, 10, 64)
	if err != nil {
		return o, fmt.Errorf("system identifier %q: %w", r.System, err)
	}
	o.SystemID = uint64(sysid) // shown signed by the function, unsigned everywhere else
	o.Role = election.RolePrimary
	if r.InRecovery {
		o.Role, o.Timeline = election.RoleStandby, max(o.CheckpointTimeline, r.MinTLI)
		if w := r.Receiver; w != nil {
			o.WalReceiver, o.WrittenLSN, o.Timeline = &w.WalReceiver, w.Written, max(o.Timeline, w.TLI)
		}
	} else {
		tli, err := strconv.ParseUint(r.WALFile[:min(8, len(r.WALFile))], 16, 32)
		if err != nil {
			return o, fmt.Errorf("wal file name %q: %w", r.WALFile, err)
		}
		o.Timeline = election.Timeline(tli)
	}
	o.Replication = slices.Clone(o.Replication) // the row is kept for the next look
	for i := range min(len(o.Replication), len(r.Replies)) {
		o.Replication[i].ReplyTime = r.Replies[i]
	}
	return o, nil
}

// observeTimeout is the server's own limit for the observing statement.
const observeTimeout = 2 * time.Second

// observer keeps one connection and what does not change while it lives.
type observer struct {
	turn    chan struct{} // holds one token: who takes it may use the rest
	conn    *pgx.Conn
	addr    *address // what worked last
	query   string
	version int
	loaded  time.Time // configuration load time for which pending was read
	pending []PendingSetting
	waits   waitWatch
	// timeline of the own primary, and where it began.
	timeline election.Timeline
	begin    election.LSN
	text     []byte      // the last answer
	row      observedRow // what it says
}

func (o *observer) init() {
	o.turn = make(chan struct{}, 1)
	o.turn <- struct{}{}
}

// take waits for the turn, which give ends.
func (o *observer) take(ctx context.Context) error {
	select {
	case <-o.turn:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (o *observer) give() { o.turn <- struct{}{} }

func (o *observer) close() {
	<-o.turn
	o.drop()
	o.give()
}

func (o *observer) drop() {
	if o.conn != nil {
		closeConn(o.conn)
	}
	o.conn, o.pending, o.loaded, o.text = nil, nil, time.Time{}, nil
}

// Observe asks the local server everything in one statement over a kept connection, which is
// made anew when it broke. The error is ErrNotRunning when nobody answers, ErrOtherServer when
// the server found is not that of the data directory, and else the server's own.
func (s *Server) Observe(ctx context.Context) (Observation, error) {
	o := &s.obs
	if err := o.take(ctx); err != nil {
		return Observation{}, fmt.Errorf("observe: %w", err)
	}
	defer o.give()
	kept := o.conn != nil
	obs, err := s.observeOnce(ctx)
	var pg *pgconn.PgError
	if err != nil && kept && (!errors.As(err, &pg) || pg.Severity == "FATAL") && ctx.Err() == nil {
		// The end of a connection, perhaps to the server before its restart, says nothing about
		// the one that runs now.
		obs, err = s.observeOnce(ctx)
	}
	if err != nil {
		return Observation{}, fmt.Errorf("observe: %w", err)
	}
	return obs, nil
}

func (s *Server) observeOnce(ctx context.Context) (Observation, error) {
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
		o.drop()
		return Observation{}, err
	}
	row, err := o.read(text, replies)
	if err != nil {
		o.drop()
		return Observation{}, fmt.Errorf("the answer: %w", err)
	}
	if row.Pending != nil {
		o.pending = *row.Pending
	}
	o.loaded = row.ConfLoadTime
	obs, err := row.observation()
	obs.Version, obs.PendingRestart = o.version, o.pending
	s.markUnproven(&obs)
	if err == nil {
		obs.CancelledWaits, err = s.cancelledWaits(ctx, obs, row.Waits)
	}
	if err != nil {
		o.drop()
	}
	return obs, err
}

// read takes an answer apart, unless it is the last one word for word. After an error the connection must be
// dropped.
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

func (s *Server) observerConnect(ctx context.Context) error {
	o := &s.obs
	conn, addr, err := s.connectLocal(ctx, s.opt.Database, map[string]string{
		"statement_timeout": strconv.FormatInt(observeTimeout.Milliseconds(), 10),
		"lock_timeout":      "1000",
	}, o.addr)
	if err != nil {
		return err
	}
	var version string
	err = conn.QueryRow(ctx, "SELECT current_setting('server_version_num')", pgx.QueryExecModeSimpleProtocol).Scan(&version)
	if err == nil {
		o.version, err = strconv.Atoi(version)
	}
	if err != nil {
		closeConn(conn)
		return err
	}
	o.conn, o.addr = conn, &addr
	o.query = observeQuery(o.version)
	o.pending, o.loaded = nil, time.Time{}
	return nil
}

// ReceivedLSN is the end of the log that this standby holds durably.
func (s *Server) ReceivedLSN(ctx context.Context) (election.LSN, error) {
	o, err := s.Observe(ctx)
	if err != nil {
		return 0, err
	}
	if o.Role != election.RoleStandby {
		return 0, fmt.Errorf("received position: the server is a %s", o.Role)
	}
	return max(o.ReceiveLSN, o.ReplayLSN), nil
}

// observeQuery is the one statement of Observe, for a server version. Settings that wait for a
// restart are read only when the configuration was loaded since the time given as $1: the
// view behind them is by far the dearest part.
//
// When the standbys last replied is a column of its own: on an idle primary nothing else changes from one look
// to the next.
func observeQuery(version int) string {
	r := strings.NewReplacer(
		"@failover", pick(version >= 170000, "s.failover", "false"),
		"@synced", pick(version >= 170000, "s.synced", "false"),
		"@self", applicationName, // a commit that proves the setting is cancelled on purpose
	)
	return r.Replace(observeText)
}

func pick(cond bool, a, b string) string {
	if cond {
		return a
	}
	return b
}

// A position less '0/0' is a number, which JSON has.
const observeText = `
SELECT json_build_object(
 'rec', r.rec,
 'sysid', (SELECT system_identifier::text FROM pg_control_system()),
 'start', pg_postmaster_start_time(),
 'ckpt_pid', (SELECT a.pid FROM pg_stat_get_activity(NULL) a WHERE a.backend_type = 'checkpointer' LIMIT 1),
 'walfile', CASE WHEN NOT r.rec THEN pg_walfile_name(pg_current_wal_lsn()) END,
 'write', CASE WHEN NOT r.rec THEN pg_current_wal_lsn() - '0/0' END,
 'flush', CASE WHEN NOT r.rec THEN pg_current_wal_flush_lsn() - '0/0' END,
 'receive', CASE WHEN r.rec THEN pg_last_wal_receive_lsn() - '0/0' END,
 'replay', CASE WHEN r.rec THEN pg_last_wal_replay_lsn() - '0/0' END,
 'replay_time', CASE WHEN r.rec THEN pg_last_xact_replay_timestamp() END,
 'paused', CASE WHEN r.rec THEN pg_get_wal_replay_pause_state() END,
 'startup', CASE WHEN r.rec THEN
   (SELECT a.wait_event FROM pg_stat_activity a WHERE a.backend_type = 'startup' LIMIT 1) END,
 'ckpt_tli', k.timeline_id,
 'redo', k.redo_lsn - '0/0',
 'min_tli', CASE WHEN r.rec THEN (SELECT min_recovery_end_timeline FROM pg_control_recovery()) END,
 'conninfo', current_setting('primary_conninfo'),
 'restore', current_setting('restore_command'),
 'sync', current_setting('synchronous_standby_names'),
 'waits', CASE WHEN r.waits THEN (SELECT json_agg(json_build_object(
   'pid', a.pid, 'backend', a.backend_start, 'query', a.query_start))
   FROM pg_stat_activity a WHERE a.wait_event = 'SyncRep' AND a.application_name <> '@self') END,
 'lowered', CASE WHEN r.waits THEN
   (SELECT count(*) FROM pg_db_role_setting d, unnest(d.setconfig) c
     WHERE c ~* '^synchronous_commit=(local|remote_write|off|no|false|0)$') +
   (current_setting('synchronous_commit') NOT IN ('on', 'remote_apply'))::int ELSE 0 END,
 'loaded', pg_conf_load_time(),
 'receiver', CASE WHEN r.rec THEN (SELECT json_build_object(
   'pid', w.pid, 'status', w.status, 'tli', w.received_tli,
   'written', w.written_lsn - '0/0', 'latest_end', w.latest_end_lsn - '0/0',
   'last_msg', w.last_msg_receipt_time, 'slot', w.slot_name, 'port', w.sender_port)
   FROM pg_stat_wal_receiver w WHERE w.pid IS NOT NULL) END,
 'senders', s.senders,
 'slots', (SELECT json_agg(json_build_object(
   'name', s.slot_name, 'physical', s.slot_type = 'physical',
   'temporary', s.temporary, 'active', s.active, 'active_pid', s.active_pid,
   'restart', s.restart_lsn - '0/0', 'wal_status', s.wal_status, 'confirmed', s.confirmed_flush_lsn - '0/0', 'database', s.database, 'plugin', s.plugin,
   'xmin', s.xmin IS NOT NULL OR s.slot_type = 'physical' AND s.catalog_xmin IS NOT NULL,
   'failover', @failover, 'synced', @synced) ORDER BY s.slot_name)
   FROM pg_replication_slots s),
 'pending', CASE WHEN pg_conf_load_time() IS DISTINCT FROM $1::timestamptz THEN
   COALESCE((SELECT json_agg(json_build_object(
     'name', g.name, 'current', current_setting(g.name),
     'new', COALESCE((SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = g.name
        ORDER BY f.seqno DESC LIMIT 1), '?')) ORDER BY g.name)
     FROM pg_settings g WHERE g.pending_restart AND g.name <> 'data_directory'), '[]'::json) END
)::text, s.replies::text
FROM pg_control_checkpoint() k, (SELECT pg_is_in_recovery() AS rec,
  NOT pg_is_in_recovery() AND current_setting('synchronous_standby_names') <> '' AS waits OFFSET 0) r,
 (SELECT json_agg(json_build_object(
   'pid', p.pid, 'usename', p.usename, 'app', p.application_name, 'addr', host(p.client_addr),
   'state', p.state, 'sync_state', p.sync_state, 'sync_priority', p.sync_priority,
   'sent', p.sent_lsn - '0/0', 'flush', p.flush_lsn - '0/0',
   'applied', CASE WHEN current_setting('synchronous_commit') = 'remote_apply' THEN p.replay_lsn - '0/0' END)
   ORDER BY p.application_name, p.pid) AS senders,
  json_agg(p.reply_time ORDER BY p.application_name, p.pid) AS replies
  FROM pg_stat_replication p) s`
