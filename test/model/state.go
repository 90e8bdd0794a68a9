package model

import (
	"unsafe"
)

// Size limits of the model. Every field below is one byte, so a state has no padding and can be hashed and compared as
// raw memory.
const (
	maxMembers = 4
	maxLog     = 12
	maxCommits = 3
	maxSets    = 4
	maxLate    = 2
)

// ref is the little-endian ID of an interned store content or transaction.
type ref [3]uint8

func mkRef(n int) ref    { return ref{uint8(n), uint8(n >> 8), uint8(n >> 16)} }
func (r ref) index() int { return int(r[0]) | int(r[1])<<8 | int(r[2])<<16 }
func (r ref) zero() bool { return r == ref{} }

// revision is a key's revision, or zero for none. The high four bits count writes of the ordered keys, and the low four
// bits count the writes of one other key between two of those.
type revision uint8

// leaseID is member*4 + generation + 1, or zero for none.
type leaseID uint8

func mkLease(member, generation int) leaseID { return leaseID(member*4 + generation + 1) }
func (l leaseID) member() int                { return int(l-1) / 4 }
func (l leaseID) generation() int            { return int(l-1) % 4 }

// age is the abstract elapsed part of a TTL. See the package comment.
type age uint8

const (
	fresh     age = iota
	overdue       // a renewal is overdue; used only in failsafe mode
	demoteDue     // the agent demotes
	fenceDue      // the fencer kills the server
	expired       // the store may expire the lease
)

// record is a WAL record: a timeline and a type.
type record uint8

const (
	recFirst    = 31 // the first record of the cluster
	recPromoted = 8  // plus member: first record of a new timeline
	recShutdown = 16 // plus member: shutdown checkpoint
)

func mkRecord(timeline, kind uint8) record { return record(timeline<<5 | kind) }
func (r record) timeline() uint8           { return uint8(r) >> 5 }
func (r record) kind() uint8               { return uint8(r) & 31 }

// walLog is a server's WAL.
type walLog struct {
	n uint8
	e [maxLog]record
}

func (l *walLog) append(r record) bool {
	if int(l.n) >= maxLog {
		return false
	}
	l.e[l.n] = r
	l.n++
	return true
}

func (l *walLog) timeline() uint8 {
	if l.n == 0 {
		return 0
	}
	return l.e[l.n-1].timeline()
}

// end returns the position of the last record of a timeline, or zero if the history does not include that timeline.
func (l *walLog) end(timeline uint8) uint8 {
	for i := l.n; i > 0; i-- {
		if l.e[i-1].timeline() == timeline {
			return i
		}
	}
	return 0
}

// common returns the length of the common prefix of l and o.
func (l *walLog) common(o *walLog) uint8 {
	n := min(l.n, o.n)
	for i := range n {
		if l.e[i] != o.e[i] {
			return i
		}
	}
	return n
}

func (l *walLog) prefixOf(o *walLog) bool { return l.n <= o.n && l.common(o) == l.n }

// position returns the index of a commit plus one, or zero if it is absent.
func (l *walLog) position(commit int) uint8 {
	for i := range l.n {
		if int(l.e[i].kind()) == commit {
			return i + 1
		}
	}
	return 0
}

// serverState is the state of a server's processes.
type serverState uint8

const (
	serverDown serverState = iota
	serverStandby
	serverPromoting
	serverPrimary
	serverStopping // the shutdown checkpoint is written, and only walsenders remain
	serverOrphan   // the postmaster is dead, but backends can still respond to clients
)

// setting is synchronous_standby_names.
type setting struct{ anyOf, wait, mask uint8 }

// gap is an agent's view of a vacancy.
type gap struct {
	open   uint8
	rev    revision
	lease  leaseID
	gone   uint8 // pgstate.Tristate
	waited uint8
}

// leaderLease models election.LeaderLease.
type leaderLease struct {
	rev      revision
	lease    leaseID
	epoch    uint8
	age      age
	next     uint8 // the reserved timeline
	promised age   // age of the last failsafe round, or expired if there is none
}

// request is a transaction in flight.
type request struct {
	txn    ref
	status uint8
	age    age      // since the renewal of its lease
	rev    revision // revision of the leader key, between execution and response
}

const (
	reqNone uint8 = iota
	reqSent
	reqDone // committed; the response is in flight
	reqNot  // failed; the response is in flight
	reqEcho // committed and acknowledged, but not yet in the agent's snapshot
)

// jobKind lists the modeled jobs.
type jobKind uint8

const (
	jobNone jobKind = iota
	jobStandby
	jobStart
	jobPromote
	jobDemote
	jobStop
	jobHandOver
	jobCompare
	jobRewind
	jobClone
)

// job is the running job of an agent.
type job struct {
	kind    jobKind
	phase   uint8
	arg     uint8 // member: upstream, source, candidate (plus one)
	flag    uint8
	forRev  revision
	cancel  uint8
	decided ref // the snapshot on which the decision was based
	end     uint8
	set     setting
	sync    uint8 // number of the sync key that a handover writes
}

// probeResponse is one response in a round of probes.
type probeResponse struct {
	ok, role, timeline, length, barred uint8
	lost                               revision
}

// changing is a pending change of the setting.
type changing struct {
	phase   uint8
	next    setting
	dataIDs [maxMembers]uint8 // data IDs of the listed members at the time of the decision
	syncRev revision          // revision of the sync key on which the decision was based
	writing uint8
}

// round is a leader's round of requests for failsafe promises.
type round struct {
	active uint8
	given  uint8 // bitmask of the members that promised
	age    age   // since the start of the round
}

// probes is the last round of probes.
type probes struct {
	state uint8 // 1 if there are responses
	ans   [maxMembers]probeResponse
}

// token is the fencer's state.
type token struct {
	armed uint8
	rev   revision
	lease leaseID
	age   age
}

// freeze is the local state of a vote.
type freeze struct {
	recorded, epoch, proven uint8
	rev                     revision
	old                     uint8 // older than the timeout for abandoning a freeze; set only within a step
	restoreOff              uint8
}

// member is one node: agent, fencer, server and disk.
type member struct {
	// The agent's state, which is lost when its process exits.
	agent       uint8
	snap        ref
	gap         gap
	leaderLease leaderLease
	lease       leaseID
	kept        request // a renewal in flight; only status and age are used
	job         job
	req         [2]request
	probes      probes   // set only within a step
	lost        revision // the leader key whose holder is unreachable; set only within a step
	handFail    revision // the failover request whose handover failed
	div         uint8    // election.Divergence
	divFor      revision
	giving      uint8
	gave        revision // the leader key that a pending release or handover refers to
	// changing is a pending change of the setting, which is decided (phase 1) or written to the files (phase 2).
	changing changing
	// writing is nonzero if a write of the sync key that replaces the revision syncRev was sent once (1) or possibly
	// more than once (2), and the snapshot does not show its outcome yet.
	writing   uint8
	syncRev   revision
	isApplied uint8 // the setting is verified as applied
	barrier   uint8
	dataIDs   [maxMembers]uint8 // data IDs of the listed members when the barrier was read
	round     round
	stuck     uint8 // the watch delivers nothing; used only if that counts as a fault
	racing    uint8 // an acquisition was sent and its outcome is unknown
	// The fencer.
	tok     token
	promise uint8 // recipient of the failsafe promise plus one, or zero
	// The node.
	frozen uint8
	cut    uint8 // 1: replication to this member is cut; 2: the member is fully partitioned
	// The server and its disk.
	server serverState
	clean  uint8
	signal uint8
	lag    uint8 // replay has not completed since the start
	// restarted models election.Local.Restarted. It is set only in configurations in which a member can lose WAL.
	restarted uint8
	wal       walLog
	up        uint8 // configured upstream, plus one
	recv      uint8 // the WAL receiver's upstream plus one, or zero if none is running
	conn      uint8 // the member that has this standby's flush position, plus one
	data      uint8
	pub       uint8      // the data ID published in the member key
	now       setting    // the setting in the files
	before    [2]setting // earlier settings that a process may still use
	frz       freeze
	// voteSent is set if a vote for this freeze may have been sent and its withdrawal is not confirmed.
	voteSent uint8
	noSync   uint8
	// absent is set if the member has not streamed for so long that it is dropped from the synchronous set.
	absent uint8
}

// leases are the leases of one member in the store.
type leases struct {
	alive uint8 // bit per generation
	age   [4]age
}

// commit is the state of one client transaction.
type commit struct {
	state  uint8
	origin uint8
}

const (
	commitNone uint8 = iota
	commitWaits
	commitAcked
	commitGone // the session ended without a response
)

// ghost is an unreachable earlier node with the same name as a member.
type ghost struct {
	active uint8
	member uint8
	lease  leaseID
	age    age
}

// State is one global state of the model.
type State struct {
	store   ref
	m       [maxMembers]member
	leases  [maxMembers]leases
	commits [maxCommits]commit
	late    [maxLate]ref // transactions that may still be executed
	ghost   ghost
	stable  stable
	left    [numBudgets]uint8
	broken  uint8 // a violation that a step detected
}

// budget names a kind of event that happens a bounded number of times.
type budget int

const (
	budCommit budget = iota
	budAgentKill
	budServerCrash
	budUnknown
	budFreezeNode
	budCut
	budSwitchover
	budFailover
	budDelete
	budGhost
	budReclone
	budFreeze
	budLeaderEpochs
	budLostProbe
	budNoSync
	budAbsent
	budArchive
	budRounds
	budVote
	budPartition
	budStuck
	budLoseWAL
	budFaults
	numBudgets
)

func (b budget) String() string {
	return [...]string{
		"commits", "agent restarts", "server crashes", "unknown outcomes", "node freezes",
		"replication cuts", "switchovers", "manual failovers", "deleted leader keys", "duplicated nodes", "re-clones",
		"voter freezes", "leader changes", "lost probes", "set changes", "dropped voters", "archived records",
		"failsafe rounds", "votes",
		"partitions", "stuck watches", "losses of WAL", "faults",
	}[b]
}

// bytes returns the raw memory of a member, which consists only of single bytes.
func (m *member) bytes() []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(m)), unsafe.Sizeof(*m))
}

// rest returns the raw memory of a state without the store and the members.
func (s *State) rest() []byte {
	from := unsafe.Offsetof(s.leases)
	return unsafe.Slice((*byte)(unsafe.Add(unsafe.Pointer(s), from)), unsafe.Sizeof(*s)-from)
}

func flag(b bool) uint8 {
	if b {
		return 1
	}
	return 0
}

func (m *member) writable() bool {
	return m.server == serverPrimary || m.server == serverOrphan
}

func (m *member) runs() bool { return m.server == serverStandby || m.server == serverPrimary }

func (m *member) agentUp() bool { return m.agent != 0 && m.frozen == 0 }
