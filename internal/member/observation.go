package member

import (
	"strconv"

	"github.com/pgha/pgha/internal/base/pgstate"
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
		ob.facts.AppliedConfig = 0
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
			ob.facts.AppliedConfig = 0 // the configuration files are still those of a standby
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
