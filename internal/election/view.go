package election

import "time"

// View is everything a decision rests on: facts and the moment they are judged at. It is built
// fresh for each decision and never changed afterwards.
type View struct {
	Now  Instant
	Wall time.Time // only for "at what time of day": scheduled switchovers

	Self   Self
	Policy Policy
	Store  Store
	Own    Own
	// Lease is the agent's own lease, on which members/<self> hangs. Zero: none yet.
	Lease  LeaseID
	Local  Local
	Fencer Fencer
	// LeaderHeartbeat is what a voter hears of the leader.
	LeaderHeartbeat LeaderHeartbeat
	// Failsafe is the last round of promises that this leader asked for.
	Failsafe FailsafeRound
	Job      Job
	// Results holds the last outcome of each kind of job, sorted by kind.
	Results Results
	// Probes are the answers of the last round of questions to the other members, by name.
	Probes Probes
	// Commands are what an operator asked of this very member and nobody has done yet.
	Commands []Command
	// Racing: a transaction that takes the leader key was sent and its outcome is not known yet.
	Racing bool
	// Stopping: the agent was told to stop together with its server, at StopAsked.
	Stopping  bool
	StopAsked Instant
}

// Self is what this member is.
type Self struct {
	Name string
	// APIURL is where this agent answers, as its member key says.
	APIURL string
	Tags   Tags
	// Pods is how the names of all members begin, where they are pods of one StatefulSet.
	Pods string
	// MayBootstrap says that the local file has a bootstrap section, and that the cluster which it describes is the one to be made.
	MayBootstrap bool
}

// Policy is the effective configuration, as far as decisions depend on it.
type Policy struct {
	TTL                 time.Duration
	Margin              time.Duration
	LoopWait            time.Duration
	MaximumLag          uint64        // bytes, maximum_lag_on_failover
	CheckTimeline       bool          // nobody leads who has not reached the last leader's timeline
	PrimaryStartTimeout time.Duration // how long a restart in place may take before others are let in
	UseRewind           bool
	MayRestore          bool // a copy can be made without a source, from a backup
	Pause               bool
	// StandbyCluster: the leader's server is a standby of Remote, and nobody is promoted. Remote is empty where it has an archive alone.
	StandbyCluster bool
	// GivesUp is the newest timeline of former primaries that may give up what the remote cluster lacks; zero: none may.
	GivesUp      Timeline
	Remote       Source
	UseSlots     bool
	Slots        SlotPolicy
	FailsafeMode bool
	Sync         SyncPolicy
}

// SyncMode is the configured kind of synchronous replication.
type SyncMode uint8

// The modes. SyncOn waits for all of a few chosen standbys, SyncQuorum for any few of all.
const (
	SyncOff SyncMode = iota
	SyncOn
	SyncQuorum
)

// SyncPolicy is the configuration of the synchronous modes.
type SyncPolicy struct {
	Mode SyncMode
	// Strict: commits wait even when no standby is left (synchronous_mode_strict).
	Strict bool
	// Own is the user's own synchronous_standby_names, which count where Mode is off; zero: none, or
	// something that pgha never writes.
	Own SyncSetting
	// Nodes is synchronous_node_count, at least 1: how many standbys a commit waits for.
	Nodes int
	// MaximumLag is maximum_lag_on_syncnode in bytes, zero: none (row H-130).
	MaximumLag uint64
	// Silence is how long a leader must be unreachable before its voters freeze.
	Silence time.Duration
	// TimeOnly switches takeovers by frozen votes off (pgha.failover_method: time).
	TimeOnly bool
}

// Fencer is what the fencer last acknowledged.
type Fencer struct {
	Alive bool
	Armed bool
	// Arm is the number of the last arm.
	Arm   uint64
	Until Instant
	// Revision of the leader key that its token, armed or over, was last for, and its lease; zero: none in this boot.
	Revision int64
	Lease    LeaseID
	// Promoted: it has told the running server, which began as a standby, to become a primary.
	Promoted bool
	// PromiseUntil: this member has promised a primary without a store not to race before that
	// (docs/safety.md, hole 15). Zero: no promise.
	PromiseUntil Instant
	// Lacks is what the configuration asks of it and it does not have, in words; empty: nothing.
	Lacks string
}

// Probes is one round of questions put to the other members.
type Probes struct {
	// StartedAt and DoneAt bound the round; DoneAt zero while it runs. A round ends when all have
	// answered or the time allowed is over.
	StartedAt Instant
	DoneAt    Instant
	Answers   []Probe
}

// Answer finds what a member said in the round.
func (p Probes) Answer(name string) (Probe, bool) {
	for _, a := range p.Answers {
		if a.Name == name {
			return a, true
		}
	}
	return Probe{}, false
}

// Probe is one member's answer. A member that did not answer has Answered false.
type Probe struct {
	Name     string
	Answered bool
	// Role is known of a Patroni that is not Answered, too: a standby, if its server is down and was demoted before.
	Role           Role
	Timeline       Timeline
	LSN            LSN
	NoFailover     bool
	Priority       int
	WatchdogFailed bool
	Streaming      bool
	// Lost is the revision of the leader key whose holder this member has lost sight of; zero: none.
	Lost int64
	// Soon is known of members that are not Answered, too: their agent answers, and their server does not yet.
	Soon Soon
}

// CommandKind is what an operator may ask of one member.
type CommandKind string

// Commands.
const (
	CommandRestart CommandKind = "restart"
	CommandReinit  CommandKind = "reinitialize"
)

// Command is an operator's request to this member.
type Command struct {
	Kind       CommandKind
	ID         uint64
	Asked      Instant
	FromLeader bool
}

func (v *View) command(kind CommandKind) (Command, bool) {
	for _, c := range v.Commands {
		if c.Kind == kind {
			return c, true
		}
	}
	return Command{}, false
}

// restartAsked says that an operator asked for a restart of the server, which runs or hangs.
func (v *View) restartAsked() bool {
	_, asked := v.command(CommandRestart)
	return asked && (v.Local.Server == ServerRunning || v.Local.Server == ServerSilent)
}

func restartForOperator(v *View) Plan {
	c, _ := v.command(CommandRestart)
	return do("an operator asked for a restart", RestartServer{Command: c.ID})
}
