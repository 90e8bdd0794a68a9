package member

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Observation is one observation of the server: its response to queries or, if it does not respond, the content of its
// files.
type Observation struct {
	// Local initially holds only what the files show: the data directory and its ID, whether the server would start as
	// a standby, and synchronous_standby_names. The rest is derived from the fields below.
	election.Local
	// Postmaster is the PID that the fencer reports, or zero. Dying is set while server processes may be left.
	Postmaster int
	Dying      bool
	// UnknownServer is set when a server is running that the fencer does not supervise, because another program started
	// it. Adopted is set when the fencer supervises a server that it did not start.
	UnknownServer, Adopted bool
	// FencedAt is when the fencer last killed a server at its deadline, or zero.
	FencedAt election.Instant
	// Response is the server's response, or nil. Refused is set when the server returned an error; Response then comes
	// from its files.
	Response *postgres.Observation
	Refused  bool
	// Ready is the result of a connection attempt when Response is nil.
	Ready postgres.Readiness
	// Control is the content of pg_control if the server does not respond. It is nil if the file was not or could not
	// be read.
	Control *wal.ControlData
	// Unsure is set when some standbys cannot be identified until a moment later.
	Unsure bool
	// Relaxed is set when this standby's files hold settings raised to match the primary, and the primary has since
	// lowered them.
	Relaxed bool
}

// read derives the local state from an observation that began at the given time.
func (ob *observer) read(s *Observation, at election.Instant) {
	l, prev := &s.Local, &ob.facts.Local
	switch {
	case s.Postmaster == 0 && s.Dying:
		l.Server = election.ServerDying
		l.Role = prev.Role
		l.SystemID = prev.SystemID
		if l.Data == election.DataCluster {
			l.DataID = prev.DataID // otherwise a restart would remove the standby from the synchronous set
		}
		return
	case s.Postmaster == 0:
		l.Server = election.ServerDown
	case s.Refused:
		o := s.Response
		l.Server = election.ServerRunning
		l.Role = o.Role
		l.Timeline = o.Timeline
		l.LSN = max(o.FlushLSN, o.ReceiveLSN)
		l.SystemID = strconv.FormatUint(o.SystemID, 10)
		l.Signal = o.Role == pgstate.RoleStandby
		l.Streaming = prev.Streaming && l.Signal // assume no change
	case s.Response != nil:
		ob.readResponse(s.Response, l, at)
	default:
		ob.readUnresponsive(s.Ready, l)
	}
	if s.Response == nil && l.Data == election.DataCluster {
		ob.readFiles(s.Control, l)
	}
	if s.Relaxed {
		ob.facts.InvalidateConfig()
	}
}

// readResponse handles a server that responds.
func (ob *observer) readResponse(o *postgres.Observation, l *election.Local, at election.Instant) {
	prev := &ob.facts.Local
	l.Server = election.ServerRunning
	l.Role = o.Role
	l.Timeline = o.Timeline
	l.SystemID = strconv.FormatUint(o.SystemID, 10)
	l.PendingRestart = len(o.PendingRestart) > 0
	l.Slots = o.Slots
	l.SlotsKnown = true
	l.Redo = o.RedoLSN
	l.Walsenders, l.Streamed = ob.replicas.observe(o, at)
	if o.Role == pgstate.RolePrimary {
		if prev.Role == pgstate.RoleStandby {
			ob.facts.InvalidateConfig() // the configuration files are still those of a standby
		}
		if l.DataID == "" && l.Data == election.DataCluster {
			l.DataID = prev.DataID // the data directory of a running primary is not replaced
		}
		l.LSN = o.FlushLSN
		ob.walEnd = walEnd{}
		l.PromotedCheckpoint = pgstate.KnownBool(o.CheckpointTimeline == o.Timeline)
		return
	}
	l.Signal = true
	// After a server restart the freeze must be proven again.
	ob.facts.freeze.Proven = ob.facts.freeze.Proven && ob.frozenSince.Equal(o.StartTime)
	ob.readPosition(o, l)
	l.ReplayLag = pgstate.Behind(max(l.LSN, l.WALEnd), o.ReplayLSN)
	w := o.WalReceiver
	if w == nil { // pg_control lags until the next restartpoint
		l.Timeline = max(l.Timeline, o.CheckpointTimeline)
		if prev.Server == election.ServerRunning && prev.Role == pgstate.RoleStandby {
			l.Timeline = max(l.Timeline, prev.Timeline)
		}
	}
	l.Streaming = ob.receiver.observe(w, at)
	l.StreamSilence = ob.receiver.silence(w, at)
	if w != nil && w.LatestEndLSN != 0 && w.LatestEndLSN < o.ReplayLSN {
		l.Streaming = false // a source that is behind this server repeatedly sends the end of their common history
	}
	l.Restarted = ob.catchUp.observe(o, l.Streaming, prev.Server == election.ServerUnknown)
	l.PromotedCheckpoint = pgstate.KnownBool(o.CheckpointTimeline == l.Timeline)
}

// readUnresponsive handles a server whose postmaster runs but does not respond.
func (ob *observer) readUnresponsive(ready postgres.Readiness, l *election.Local) {
	prev := &ob.facts.Local
	l.Role = prev.Role
	switch {
	case ready == postgres.Starting || ready == postgres.NotConsistent,
		ready == postgres.NoResponse && prev.Server != election.ServerRunning &&
			prev.Server != election.ServerUnresponsive:
		l.Server = election.ServerStarting
		l.PendingRestart = ob.facts.restartPending
		if st, _ := ob.Fencer.State(); st.Primary {
			// its role has not been observed yet, but it was started as a primary
			l.Role = pgstate.RolePrimary
		}
	case ready == postgres.ShuttingDown:
		l.Server = election.ServerDying
	default:
		l.Server = election.ServerUnresponsive
		l.SystemID = prev.SystemID
		l.Timeline = prev.Timeline
		l.LSN = prev.LSN
	}
}

// readFiles derives the state from the files of a server that does not respond.
func (ob *observer) readFiles(c *wal.ControlData, l *election.Local) {
	prev := &ob.facts.Local
	if c == nil {
		l.SystemID = prev.SystemID
		return
	}
	// A promotion removes the signal file before it completes. If the server were then started as a primary, it would
	// continue on the old timeline although the history file of the new one already exists.
	l.Signal = l.Signal || c.State == wal.InArchiveRecovery || c.State == wal.ShutDownInRecovery
	l.SystemID = strconv.FormatUint(c.SystemID, 10)
	l.CleanShutdown = pgstate.KnownBool(c.State == wal.ShutDown || c.State == wal.ShutDownInRecovery)
	l.Timeline = max(c.Timeline, c.MinRecoveryEndTimeline)
	l.LSN = max(c.Checkpoint, c.MinRecoveryEnd)
	l.Checkpoint = c.Checkpoint
	if l.Server == election.ServerDown || l.Server == election.ServerStarting && l.Signal {
		l.WALEnd = ob.findWALEnd(l.DataID, prev.LSN, l.LSN)
	} else {
		ob.walEnd = walEnd{} // the server may write before the next observation
	}
}

// readRestore adds the restore record to an observation.
func (ob *observer) readRestore(s *Observation) {
	if ob.restorer.impl == nil {
		return
	}
	s.Restore = ob.restorer.impl.RestoreState()
	if o := s.Response; s.Restore.Reached && o != nil && o.ReplayPaused == "paused" {
		// The WAL on disk continues past the target, but a promotion does not replay it.
		s.Restore.Paused = true
		s.LSN = o.ReplayLSN
	}
}

// readUpgrade adds the upgrade record to an observation.
func (ob *observer) readUpgrade(s *Observation) {
	if ob.upgrader.impl != nil {
		s.Upgrade = ob.upgrader.impl.UpgradeState()
		s.Reuse = ob.upgrader.impl.ReuseState(s.SystemID, s.DataID)
	}
	s.Outdated = ob.facts.Known.Cluster.Outdates(s.SystemID)
	s.Kept = s.Outdated && ob.facts.Known.Cluster.Keeps(ob.name)
}

const (
	// receiverAge is how long a WAL receiver must report "streaming" before that is trusted. PostgreSQL reports it as
	// soon as the connection is made, before the source is known to have the requested WAL.
	receiverAge = 50 * time.Millisecond
	// receiverAgain replaces receiverAge for a receiver that has stopped streaming before. A source on an older
	// timeline sends the end of that timeline several times a second, always to the same receiver process.
	receiverAgain = 500 * time.Millisecond
)

// receiver tracks the WAL receiver across observations.
type receiver struct {
	pid   int
	since election.Instant // first of the consecutive observations in which it streamed, or zero
	again bool             // it has stopped streaming before
	// message is the server's time of the last message, and messageAt the first observation that had it.
	message   time.Time
	messageAt election.Instant
}

// silence returns election.Local.StreamSilence. The server's clock may jump, so its times are only tested for equality.
func (r *receiver) silence(w *postgres.WalReceiver, now election.Instant) time.Duration {
	if w == nil {
		return 0
	}
	if r.messageAt == 0 || !w.LastMessage.Equal(r.message) {
		r.message, r.messageAt = w.LastMessage, now
	}
	return now - r.messageAt
}

// observe reports whether the standby is streaming.
func (r *receiver) observe(w *postgres.WalReceiver, now election.Instant) bool {
	if w == nil {
		*r = receiver{}
		return false
	}
	if r.pid != w.PID {
		*r = receiver{pid: w.PID}
	}
	if w.Status != "streaming" {
		r.again = r.again || r.since != 0
		r.since = 0
		return false
	}
	if r.since == 0 {
		r.since = now
	}
	age := receiverAge
	if r.again {
		age = receiverAgain
	}
	return now-r.since >= age
}

// catchUp tracks whether one run of a standby has received all the WAL that its upstream had when it connected.
type catchUp struct {
	run    postgres.Incarnation
	target pgstate.LSN
}

// observe returns election.Local.Restarted. first is true for an agent's first observation. That agent has missed the
// server's start, and relies on the server having received WAL as recent as any that it has replayed.
func (c *catchUp) observe(o *postgres.Observation, streaming, first bool) (restarted bool) {
	if run := o.Incarnation(); c.run != run {
		*c = catchUp{run: run, target: ^pgstate.LSN(0)}
	}
	switch {
	case first && o.ReceiveLSN >= o.ReplayLSN:
		c.target = 0
	case streaming && o.WalReceiver.LatestEndLSN != 0: // zero until the first message
		c.target = min(c.target, o.WalReceiver.LatestEndLSN)
	}
	return max(o.ReceiveLSN, o.ReplayLSN) < c.target
}

// staleReply is how long a standby may leave sent WAL unconfirmed before it counts as disconnected. PostgreSQL keeps
// the WAL sender of a lost standby until wal_sender_timeout.
const staleReply = 2 * time.Second

// replicas tracks the standbys of the local primary across observations.
type replicas struct {
	replied  []reply
	streamed []election.Streamed
	senders  []election.Walsender // of the previous observation
}

// reply is the last status that a WAL sender received. Its timestamp is from the standby's clock, so it only
// distinguishes replies.
type reply struct {
	pid     int
	at      time.Time
	flushed pgstate.LSN
	since   election.Instant
}

// observe returns the standbys that count as connected, and when each last streamed. On a standby, stale and unproven
// WAL senders are not filtered out.
func (r *replicas) observe(
	o *postgres.Observation,
	now election.Instant,
) (senders []election.Walsender, streamed []election.Streamed) {
	primary := o.Role == pgstate.RolePrimary
	replied := r.replied[:0:0]
	streamed = slices.Clone(r.streamed) // earlier Views share the old slice
	for i := range o.Replication {
		w := &o.Replication[i]
		name, last := w.Member(), reply{w.PID, w.ReplyTime, w.FlushLSN, now}
		j := slices.IndexFunc(r.replied, func(b reply) bool {
			return b.pid == last.pid && b.at.Equal(last.at) && b.flushed == last.flushed
		})
		if j >= 0 {
			last = r.replied[j]
		}
		replied = append(replied, last)
		stalled := w.SentLSN > w.FlushLSN && now-last.since > staleReply
		unreliable := primary && (w.State == postgres.UnprovenStandby || stalled)
		if w.State == postgres.UnknownStandby || unreliable {
			continue // treat it as not connected yet
		}
		senders = append(senders, election.Walsender{
			Name: name, State: w.State, LSN: w.FlushLSN, Replayed: w.ReplayLSN, Applied: w.AppliedLSN,
			SyncState: w.SyncState,
		})
		if w.State != "streaming" {
			continue
		}
		j, known := slices.BinarySearchFunc(
			streamed,
			name,
			func(s election.Streamed, name string) int { return strings.Compare(s.Name, name) },
		)
		if !known {
			streamed = slices.Insert(streamed, j, election.Streamed{Name: name})
		}
		streamed[j].At = now
	}
	if !primary {
		*r = replicas{}
		return senders, nil
	}
	for i := range streamed {
		// The time between two observations is not held against a standby, because this host may have been paused.
		if slices.ContainsFunc(r.senders, func(w election.Walsender) bool {
			return w.Name == streamed[i].Name && w.State == "streaming"
		}) {
			streamed[i].At = now
		}
	}
	*r = replicas{replied: replied, streamed: streamed, senders: senders}
	return senders, streamed
}

// walEnd is the end of the WAL on disk in one data directory. It is valid until a server writes there again.
type walEnd struct {
	data string // ID of the data directory
	lsn  pgstate.LSN
	read bool // the WAL was read to its end; otherwise lsn is a lower bound
}

// walSearch is a request to find the end of the WAL. known is the last observed position, and least is a lower bound.
type walSearch struct {
	data         string
	known, least pgstate.LSN
}

// walEndTimeout is longer than it takes to read all WAL between two checkpoints.
const walEndTimeout = 5 * scaled.Minute

// findWALEnd returns the end of the WAL of a server that does not respond, or zero while the search is running. Until
// then the other members wait, because this one may be ahead (rule race.wait_better).
func (ob *observer) findWALEnd(data string, known, least pgstate.LSN) pgstate.LSN {
	if ob.walEnd.lsn != 0 && ob.walEnd.data == data {
		return ob.walEnd.lsn
	}
	ob.search = &walSearch{data, known, least}
	return 0
}

// searchWAL starts the search for the end of the WAL if one was requested.
func (ob *observer) searchWAL() {
	s, since := ob.search, ob.facts.Local.Since
	if s == nil {
		return
	}
	ob.search = nil
	ob.steps.once(&ob.steps.searchWAL, walEndTimeout, func(ctx context.Context) error {
		end, err := ob.server.WALEnd(ctx, s.known)
		if ob.facts.Local.Since == since || ob.facts.Local.Signal { // otherwise the server may have written more
			// record even a failure, because other members are waiting
			ob.walEnd = walEnd{s.data, max(end, s.least), err == nil}
		}
		ob.ObserveSoon()
		return err
	})
}

// readPosition determines a standby's WAL position. After a start, a standby accepts sessions while it replays the WAL
// that it had received earlier. Its position is unknown until that replay ends, and an election needs the positions of
// enough members. The replay has ended when it reaches the end of the WAL on disk. postgres.ReadAll alone cannot detect
// this if restore_command takes longer than wal_retrieve_retry_interval, because the startup process then never waits
// between attempts.
func (ob *observer) readPosition(o *postgres.Observation, l *election.Local) {
	end := ob.walEnd
	known := end.read && end.data == l.DataID && l.DataID != ""
	if o.ReadAll() || known && o.ReplayLSN >= end.lsn {
		ob.readAll = o.Incarnation()
	}
	switch {
	case ob.readAll == o.Incarnation():
		l.LSN = max(o.ReceiveLSN, o.ReplayLSN)
		ob.walEnd = walEnd{}
	case l.DataID != "" && !known:
		ob.walEnd = walEnd{} // search again
		ob.findWALEnd(l.DataID, o.ReplayLSN, o.ReplayLSN)
		fallthrough
	default:
		l.WALEnd = end.lsn
	}
}
