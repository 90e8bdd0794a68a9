package member

import (
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Seen is one look at the server: what it says itself, and what its files say where it says nothing.
type Seen struct {
	// Local is at first what only the files can tell: the data with their name, whether a server that does not answer would start as a standby, and
	// the setting of the synchronous standbys. The rest follows from what is below.
	election.Local
	// Postmaster is that of the server, by the fencer's word; zero: there is none. Dying: some of its processes may be left.
	Postmaster int
	Dying      bool
	// UnknownServer: a server runs that the fencer does not know of. Somebody else has started it. Adopted: the fencer did not start the one that it knows.
	UnknownServer, Adopted bool
	// Said is what the server answered; nil: nothing. Refused: it answered with an error, and Said comes from its files.
	Said    *postgres.Observation
	Refused bool
	// Ready is how it answers new connections where Said is nil.
	Ready postgres.Readiness
	// Control is what pg_control says of data whose server does not answer; nil: it was not, or could not be read.
	Control *wal.ControlData
	// Unsure: who some of its standbys are will be known a moment later.
	Unsure bool
	// Relaxed: the files of this standby have settings as the primary needed them, and it needs less by now.
	Relaxed bool
}

// looks is what lasts from one look at the server to the next.
type looks struct {
	receiver receiver
	replicas replicas
	// readAll is the life of the standby that is known to have read all the log there is.
	readAll postgres.Life
	logEnd  logEnd
	// search is a log whose end is to be looked for.
	search *logSearch
	// frozenSince is when the server was started for which the freeze was proven.
	frozenSince time.Time
}

// read works out what follows from a look that was begun at a moment. Callers hold the lock.
func (m *Member) read(s *Seen, at election.Instant) {
	l, prev := &s.Local, &m.Local
	switch {
	case s.Postmaster == 0 && s.Dying:
		l.Server, l.Role, l.SystemID = election.ServerDying, prev.Role, prev.SystemID
		if l.Data == election.DataCluster {
			l.DataID = prev.DataID // else a standby would lose its place in the synchronous set by a restart
		}
		return
	case s.Postmaster == 0:
		l.Server = election.ServerDown
	case s.Refused:
		o := s.Said
		l.Server, l.Role, l.Timeline, l.LSN = election.ServerRunning, o.Role, o.Timeline, max(o.FlushLSN, o.ReceiveLSN)
		l.SystemID, l.Signal = strconv.FormatUint(o.SystemID, 10), o.Role == election.RoleStandby
		l.Streaming = prev.Streaming && l.Signal // nothing speaks against it
	case s.Said != nil:
		m.readAnswer(s.Said, l, at)
	default:
		m.readSilence(s.Ready, l)
	}
	if s.Said == nil && l.Data == election.DataCluster {
		m.readFiles(s.Control, l)
	}
	if s.Relaxed {
		m.AppliedConfig = 0
	}
}

// readAnswer is for a server that answers.
func (m *Member) readAnswer(o *postgres.Observation, l *election.Local, at election.Instant) {
	prev := &m.Local
	l.Server, l.Role, l.Timeline = election.ServerRunning, o.Role, o.Timeline
	l.SystemID = strconv.FormatUint(o.SystemID, 10)
	l.PendingRestart = len(o.PendingRestart) > 0
	l.Slots, l.SlotsKnown, l.Redo = o.Slots, true, o.RedoLSN
	l.Walsenders, l.Streamed = m.looks.replicas.look(o, at)
	if o.Role == election.RolePrimary {
		if prev.Role == election.RoleStandby {
			m.AppliedConfig = 0 // its files are still a standby's
		}
		if l.DataID == "" && l.Data == election.DataCluster {
			l.DataID = prev.DataID // nobody exchanges what a primary writes to
		}
		l.LSN, m.looks.logEnd = o.FlushLSN, logEnd{}
		l.PromotedCheckpoint = election.KnownBool(o.CheckpointTimeline == o.Timeline)
		return
	}
	l.Signal = true
	// What another life of the server reads of its log is proven anew.
	m.Freeze.Proven = m.Freeze.Proven && m.looks.frozenSince.Equal(o.StartTime)
	m.readPosition(o, l)
	w := o.WalReceiver
	if w == nil { // pg_control alone lags behind until the next restartpoint
		l.Timeline = max(l.Timeline, o.CheckpointTimeline)
		if prev.Server == election.ServerRunning && prev.Role == election.RoleStandby {
			l.Timeline = max(l.Timeline, prev.Timeline)
		}
	}
	l.Streaming = m.looks.receiver.look(w, at)
	if w != nil && w.LatestEndLSN != 0 && w.LatestEndLSN < o.ReplayLSN {
		l.Streaming = false // a source that has less than this server sends it the end of a common past, over and over
	}
	l.PromotedCheckpoint = election.KnownBool(o.CheckpointTimeline == l.Timeline)
}

// readSilence is for a server that has a postmaster and says nothing.
func (m *Member) readSilence(ready postgres.Readiness, l *election.Local) {
	prev := &m.Local
	l.Role = prev.Role
	switch {
	case ready == postgres.Starting || ready == postgres.NotConsistent,
		ready == postgres.NoAnswer && prev.Server != election.ServerRunning && prev.Server != election.ServerSilent:
		l.Server, l.PendingRestart = election.ServerStarting, m.RestartOwed
		if st, _ := m.Fencer.State(); st.Primary { // nobody has seen its role yet, but it was started as one
			l.Role = election.RolePrimary
		}
	case ready == postgres.ShuttingDown:
		l.Server = election.ServerDying
	default:
		l.Server = election.ServerSilent
		l.SystemID, l.Timeline, l.LSN = prev.SystemID, prev.Timeline, prev.LSN
	}
}

// readFiles is for data whose server does not answer.
func (m *Member) readFiles(c *wal.ControlData, l *election.Local) {
	prev := &m.Local
	if c == nil {
		l.SystemID = prev.SystemID
		return
	}
	// A promotion takes the signal file away before it ends. Started as a primary, the server would write on on the old timeline, though the next one
	// has its history already.
	l.Signal = l.Signal || c.State == wal.InArchiveRecovery || c.State == wal.ShutDownInRecovery
	l.SystemID = strconv.FormatUint(c.SystemID, 10)
	l.CleanShutdown = election.KnownBool(c.State == wal.ShutDown || c.State == wal.ShutDownInRecovery)
	l.Timeline = max(c.Timeline, c.MinRecoveryEndTimeline)
	l.LSN = max(c.Checkpoint, c.MinRecoveryEnd)
	if l.Server == election.ServerDown || l.Server == election.ServerStarting && l.Signal {
		l.LogEnd = m.findLogEnd(l.DataID, prev.LSN, l.LSN)
	} else {
		m.looks.logEnd = logEnd{} // it may write, also before the next look
	}
}
