package election

import (
	"cmp"
	"time"
)

// An operator's command starts while its requester waits and the member is as the requester saw it, or never.

// CommandKind identifies an operation that an operator can request from one member.
type CommandKind string

// Command kinds.
const (
	CommandRestart CommandKind = "restart"
	CommandReinit  CommandKind = "reinitialize"
)

// Command is an operator's request to this member.
type Command struct {
	Kind        CommandKind
	ID          uint64
	RequestedAt Instant
	// Seen is the state of this member at the time of the request.
	Seen CommandPremise
	// Started is true once a job has passed its checks and begun to carry out the command.
	Started    bool
	FromLeader bool
	// FromRemote lets a reinitialization apply to the leader of a standby cluster.
	FromRemote bool
	// WithoutPoolers leaves connection poolers alone during a restart. No rule depends on it.
	WithoutPoolers bool
}

// CommandPremise is the part of a member's state that determines what a command would do. The zero value requires
// nothing.
type CommandPremise struct {
	Follower bool   // the member had no leader lease
	Leader   string // the name in the leader key
	Data     string // identifies the content of the data directory
}

// Premise returns the Command.Seen of a request that arrives now.
func (v *View) Premise() CommandPremise {
	return CommandPremise{
		Follower: !v.LeaderLease.Held(), Leader: v.Store.Cluster.Leader.Name,
		Data: v.Local.SystemID + "/" + v.Local.DataID,
	}
}

// Obsolete returns the reason why c must not start anymore, or "".
func (c *Command) Obsolete(v *View) string {
	seen, now := c.Seen, v.Premise()
	reinit := c.Kind == CommandReinit
	needsFollower := seen.Follower || reinit && (!c.FromRemote || !v.Policy.StandbyCluster)
	switch {
	case c.Started:
		return ""
	case needsFollower && !now.Follower:
		return "this member has become the leader"
	case reinit && seen.Leader != "" && now.Leader != seen.Leader: // this member may have commits that the others lack
		return seen.Leader + " is no longer the leader"
	case reinit && seen.Data != "" && v.Local.Data == DataCluster && now.Data != seen.Data:
		return "the data directory was replaced after the request"
	}
	return ""
}

// CommandIdleTimeout is how long a command may wait while the member is not Preparing it.
const CommandIdleTimeout = 3 * time.Second

// Preparing reports whether c waits for something that ends without an operator: a job, the removal from the
// synchronous set, or the next attempt of a failed clone or start.
func (c *Command) Preparing(v *View) bool {
	switch {
	case v.Job.Kind != JobNone:
		return true
	case c.Kind == CommandReinit:
		return v.retryIn(JobClone) > 0
	}
	return v.awaitsSyncRemoval(c.RequestedAt) || v.down() && v.retryIn(JobStart) > 0
}

// command returns the first command of a kind that is not obsolete. The rules and the guard see no others.
func (v *View) command(kind CommandKind) (Command, bool) {
	for _, c := range v.Commands {
		if c.Kind == kind && c.Obsolete(v) == "" {
			return c, true
		}
	}
	return Command{}, false
}

// restartRequested reports whether an operator requested a restart and the server is running or unresponsive.
func (v *View) restartRequested() bool {
	_, requested := v.command(CommandRestart)
	return requested && (v.Local.Server == ServerRunning || v.Local.Server == ServerUnresponsive)
}

func restartForOperator(v *View) Plan {
	c, _ := v.command(CommandRestart)
	return do("an operator requested a restart", RestartServer{Command: c.ID})
}

// A request for a switchover or failover waits in the store, where it survives its requester. Its age is measured on
// each agent's own clock, so a difference between the hosts' clocks cannot prevent a failover.

// RequestTimeout returns how long an agent waits for the outcome of a switchover or failover before it responds (row
// A leader does not begin a handover later than that.
func RequestTimeout(loopWait time.Duration) time.Duration { return 2 * max(10*time.Second, loopWait) }

// requestLapsed returns the reason why a request that is not scheduled must not start anymore, or "".
func requestLapsed(v *View) string {
	s, f := &v.Store, &v.Store.Cluster.Failover
	leads := v.LeaderLease.Held()
	if f.IsZero() || !f.ScheduledAt.IsZero() || s.FailoverAt == 0 || v.Job.Kind != JobNone {
		return ""
	}
	since, limit := s.FailoverAt, RequestTimeout(v.Policy.LoopWait)
	if !leads { // the candidate first has to wait until the last leader cannot write
		since, limit = max(since, s.Vacancy.Since), max(limit, v.vacancyWait()+failureHoldoff)
	}
	switch {
	case (leads || f.Candidate == v.Self.Name) && s.FailoverAt == s.SeenAt: // its age is unknown
		return "the request was made before the agent of " + v.Self.Name + " started"
	case leads && !f.IsSwitchover() && f.ModRevision < v.LeaderLease.Revision:
		return v.Self.Name + " became the leader after the request was made"
	case v.Now-since > limit:
		return "the request could not start within " + ago(limit)
	}
	return ""
}

// requestRules end a request that no leader can refuse.
var requestRules = []rule{
	{
		id: "failover.lapsed",
		doc: "There is no leader, and a manual failover or a switchover that is not scheduled has not started in " +
			"time, or was requested before its candidate's agent started. The agent removes the request, so that it " +
			"cannot take effect later.",
		when: func(v *View) bool {
			mustDemote := v.writable() && !v.Policy.Pause
			return v.noLeader() && !v.LeaderLease.Held() && v.Fresh() && !mustDemote && requestLapsed(v) != ""
		},
		then: func(v *View) Plan {
			f := &v.Store.Cluster.Failover
			return problem("failover to "+cmp.Or(f.Candidate, "any member")+" refused: "+requestLapsed(v), "",
				ClearFailover{Revision: f.ModRevision, Why: requestLapsed(v)}).wake(raceRetry)
		},
	},
}
