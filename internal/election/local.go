package election

import "slices"

// DataState says what the data directory holds.
type DataState uint8

// States of the data directory. Only DataEmpty and DataPartial may be filled without asking what
// would be lost.
const (
	DataUnknown    DataState = iota
	DataEmpty                // missing or empty
	DataCluster              // a PostgreSQL cluster
	DataPartial              // an unfinished clone or rewind of our own, never to be started
	DataForeign              // files that are no PostgreSQL cluster
	DataUnreadable           // it is there, but cannot be read
)

// ServerState says what the local postmaster does.
type ServerState uint8

// Server states. ServerDown means that no process of the server is left, not that its postmaster
// is dead (docs/safety.md, hole 7).
const (
	ServerUnknown  ServerState = iota
	ServerDown                 // proven: no process left
	ServerDying                // the postmaster is gone or going, processes may be left
	ServerStarting             // does not accept connections yet
	ServerRunning              // answers
	ServerSilent               // there is a postmaster that does not answer
)

// Divergence is how the local history stands to the leader's.
type Divergence uint8

// Outcomes of comparing histories.
const (
	DivergenceUnknown    Divergence = iota
	DivergenceNone                  // can stream as it is
	DivergenceRewind                // went its own way; pg_rewind can bring it back
	DivergenceClone                 // cannot be brought back: equal timeline number, other history, or WAL gone
	DivergenceWrongOwner            // another system identifier
)

// Local is the own server and its directory.
type Local struct {
	Data       DataState
	DataDetail string // in words, for reasons
	// OfCluster: what is unfinished here (DataPartial) was to be a copy of a cluster, which thus exists somewhere.
	OfCluster bool
	// NewCluster: it was to be a new cluster. Neither is true of data that were being removed.
	NewCluster bool
	// Members are the others with data that were there when this member last saw somebody lead; nil: not known.
	Members  []string
	SystemID string

	// At is when all this was observed.
	At     Instant
	Server ServerState
	Since  Instant // in this server state since
	Role   Role
	// Signal: standby.signal is there, so a start would be a standby's.
	Signal bool
	// CleanShutdown: pg_control says "shut down" (Yes) or anything else (No).
	CleanShutdown Tristate
	Timeline      Timeline
	// LSN: a primary's flush position, a standby's max(received, replayed), or for a server that
	// is down what pg_control names.
	LSN LSN
	// PromotedFree: this server was seen to become a primary while nobody led.
	PromotedFree bool
	// LogEnd is where the log on disk ends, while the server is down, starting, or a standby that reads it; zero: not known.
	LogEnd LSN
	// Upstream is the member that the written configuration follows; empty: none.
	Upstream        string
	UpstreamConnURL string
	Streaming       bool
	// StreamingLostAt is when streaming was last seen to end, zero while it runs or never ran.
	StreamingLostAt Instant
	// Divergence against the leader key of revision DivergenceFor, as it was found at DivergedAt.
	Divergence       Divergence
	DivergedAt       Instant
	DivergenceFor    int64
	DivergenceDetail string
	LostBytes        uint64
	// Remote is how the data here stand to those of the remote cluster, where this member has asked.
	Remote Asked
	// Walsenders are the standbys connected to this primary, by application name.
	Walsenders []Walsender
	// Strangers are members whose name somebody else has, and whom the server cannot tell from him: he may confirm commits for them.
	Strangers []string
	// Streamed says when each standby was last seen streaming from this primary, sorted by name.
	// Names that went stay in it.
	Streamed []Streamed
	// PendingRestart: settings have changed that the server takes over at its next start only.
	PendingRestart bool
	// Outgrown names the settings for which PostgreSQL has paused the replay of this standby: the primary has larger ones, and
	// only a restart enlarges them here.
	Outgrown string
	// ConfigRev is the revision of the dynamic configuration that is written to the files.
	ConfigRev int64
	// Slots are the replication slots, by name; never changed.
	Slots      []Slot
	SlotsKnown bool
	// SlotsMade are those here that were made because the configuration asked for them, by whomever (SlotsFound).
	SlotsMade []string
	// SlotsMissed are those that the leader before this one had, and this one lacks.
	SlotsMissed []string
	// SlotsMovedAt is when slots were last moved on.
	SlotsMovedAt Instant
	// Redo is where the log begins that a server keeps in any case: at the last checkpoint.
	Redo LSN
	// SlotsMoved: what a leader has published of its slots is not how they are.
	SlotsMoved bool
	// SlotsLackSince is when this standby was first seen without a logical slot that its next start would bring; zero: it lacks none.
	SlotsLackSince Instant
	// RestoringSince is when the first look in a row found a restore_command running; zero: the last look found none.
	RestoringSince Instant
	// DataID names this copy of the data: it is random and replaced by each clone and rewind.
	DataID string
	// Sync is the state of synchronous replication of the own primary.
	Sync LocalSync
	// Freeze is what this member did to its server in order to vote.
	Freeze Freeze
	// PromotedCheckpoint: Yes when pg_control shows the running timeline (row D-32). On a standby that takes a restartpoint.
	PromotedCheckpoint Tristate
}

// Walsender is one standby as the primary sees it.
type Walsender struct {
	Name  string
	State string
	LSN   LSN // flushed there
	// Applied is what it has replayed, if commits wait for that (row H-130); else zero.
	Applied LSN
	// SyncState is the server's word: async, potential, sync or quorum.
	SyncState string
}

// Streamed is when a standby was last seen streaming.
type Streamed struct {
	Name string
	At   Instant
}

// LocalSync is synchronous_standby_names as this server has it.
type LocalSync struct {
	Known bool
	// Setting that the files hold and the server was told to load.
	Setting SyncSetting
	// Foreign: the server's value is not one that pgha wrote.
	Foreign bool
	// InForce: the present setting is proven to be what backends and walsenders go by
	// (docs/safety.md, hole 13). Barrier is the end of the log that was read after that: commits that did
	// not wait by this setting lie before it.
	InForce bool
	Barrier LSN
	// Copies are the members named in the setting with the DataID that each had published when the
	// barrier was read: what a name acknowledged before that may have been another copy. Nil: not known.
	Copies []Voter
}

// SyncSetting is the content of synchronous_standby_names. The zero value waits for nobody.
type SyncSetting struct {
	// Any: any Wait of the names; otherwise the first Wait of them.
	Any   bool
	Wait  int
	Names []string // sorted
}

// After makes this look at the server, which was begun at a moment, the next one after another: what lasts keeps the moment when it
// began, and what was found out by other means stays. followedAt is when the files were last pointed at another source, led says that
// somebody leads. The other was not begun later.
func (l *Local) After(before *Local, at, followedAt Instant, led bool) {
	l.At, l.Since = at, before.Since
	if l.Server != before.Server {
		l.Since = at
	}
	l.PromotedFree = !led && l.Role == RolePrimary && l.Server == ServerRunning &&
		(before.PromotedFree || before.Role == RoleStandby && before.Server == ServerRunning)
	switch {
	case l.Streaming:
		l.StreamingLostAt = 0
	case before.Streaming:
		l.StreamingLostAt = max(at, followedAt)
	default:
		l.StreamingLostAt = max(before.StreamingLostAt, followedAt)
	}
	l.Divergence, l.DivergenceFor, l.DivergedAt = before.Divergence, before.DivergenceFor, before.DivergedAt
	l.DivergenceDetail, l.LostBytes = before.DivergenceDetail, before.LostBytes
	l.Remote = before.Remote
	if l.Streaming && led {
		l.Divergence = DivergenceUnknown // a stream is the better answer
	}
}

// Settling says that something is about to change that nobody reports, so that the next look should follow soon.
// fromArchive: this member never streams.
func (l *Local) Settling(led, fromArchive bool) bool {
	switch l.Server {
	case ServerStarting, ServerDying, ServerSilent:
		return true
	case ServerRunning:
		return !led || l.Role == RoleStandby && !l.Streaming && !fromArchive
	default:
		return !led
	}
}

// SyncSettling is Settling for a primary that manages its synchronous standbys: enough of them are there, and the barrier is not
// behind them yet.
func (l *Local) SyncSettling() bool {
	s := &l.Sync
	return !s.Known || s.InForce && l.confirmed(1) >= s.Setting.Wait && l.confirmed(s.Barrier) < s.Setting.Wait
}

// confirmed counts the standbys of the setting in force that have made the log durable up to a position.
func (l *Local) confirmed(lsn LSN) int {
	n := 0
	for i := range l.Walsenders {
		w := &l.Walsenders[i]
		if l.Sync.InForce && w.State == "streaming" && w.LSN >= lsn && slices.Contains(l.Sync.Setting.Names, w.Name) {
			n++
		}
	}
	return n
}

func (l *Local) streams() int {
	n := 0
	for i := range l.Walsenders {
		if l.Walsenders[i].State == "streaming" {
			n++
		}
	}
	return n
}

// Differs says whether a decision could come out otherwise than after another look. Positions move all the time and are read at the
// heartbeat.
func (l *Local) Differs(b *Local) bool {
	s, t := &l.Sync, &b.Sync
	return l.Data != b.Data || l.Server != b.Server || l.Role != b.Role || l.Timeline != b.Timeline ||
		l.Streaming != b.Streaming || l.SystemID != b.SystemID || l.PendingRestart != b.PendingRestart ||
		l.PromotedCheckpoint != b.PromotedCheckpoint || l.Signal != b.Signal || l.DataID != b.DataID || l.Freeze != b.Freeze ||
		(l.LSN == 0) != (b.LSN == 0) || !slices.EqualFunc(l.Slots, b.Slots, func(x, y Slot) bool { return x.Name == y.Name }) || !slices.Equal(l.Strangers, b.Strangers) ||
		len(l.Walsenders) != len(b.Walsenders) || l.streams() != b.streams() ||
		s.Known != t.Known || s.InForce != t.InForce || s.Foreign != t.Foreign || s.Barrier != t.Barrier || !s.Setting.Equal(t.Setting) ||
		l.confirmed(s.Barrier) != b.confirmed(t.Barrier)
}

// down says that no process of the server is left.
func (v *View) down() bool { return v.Local.Server == ServerDown }

// primary says that the server runs and is a primary.
func (v *View) primary() bool { return v.Local.Server == ServerRunning && v.Local.Role == RolePrimary }

// standby says that the server runs and is a standby.
func (v *View) standby() bool { return v.Local.Server == ServerRunning && v.Local.Role == RoleStandby }

// writable says that the server is a primary, or is on its way to be one. A promotion under way ends whenever it
// likes, and on the timeline that was reserved when it began: in a later leader epoch that number would be another's.
func (v *View) writable() bool {
	return v.Fencer.Promoted && v.standby() || v.Local.Role == RolePrimary && (v.Local.Server == ServerRunning || v.Local.Server == ServerSilent ||
		v.Local.Server == ServerStarting && !v.Local.Signal)
}

// knownStandby says that the server, whatever it does at the moment, is no primary.
func (v *View) knownStandby() bool {
	return v.Local.Role == RoleStandby || v.Local.Role == RoleUnknown && v.Local.Signal
}
