package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// Move is a requested switchover or manual failover.
type Move struct {
	Leader    string // the current leader; switchover only
	Candidate string // the next leader; empty selects the best standby
	At        time.Time
	Failover  bool // a manual failover, which may promote a member that lacks commits
	// Requester names the person or tool, for the record of the role change. It is optional.
	Requester string
	// WithoutPoolers neither checks nor pauses the connection poolers.
	WithoutPoolers bool
}

// Kind returns "switchover" or "failover".
func (m Move) Kind() string {
	if m.Failover {
		return "failover"
	}
	return "switchover"
}

// Request returns m as the leader's rules receive it, which recognize a failover by the lack of a leader.
func (m Move) Request() election.FailoverRequest {
	r := election.FailoverRequest{
		Candidate: m.Candidate, ScheduledAt: m.At, Requester: api.CleanRequester(m.Requester),
		WithoutPoolers: m.WithoutPoolers,
	}
	if !m.Failover {
		r.Leader = m.Leader
	}
	return r
}

// SwitchoverScheduled reports whether a switchover is scheduled for a later time.
func (c *State) SwitchoverScheduled() bool {
	return !c.Failover.IsZero() && !c.Failover.ScheduledAt.IsZero()
}

// NotPossible returns the REST API's response for a move that is refused for the given reason.
func (m Move) NotPossible(why string) string { return m.Kind() + " is not possible: " + why }

// noGoodCandidates is Patroni's text for a move without a usable candidate. Clients match it (row R-107).
const noGoodCandidates = "no good candidates have been found"

// lacksSlotCopy adds the cause, because a client that has checked the move just before shows only this text.
const lacksSlotCopy = noGoodCandidates + ": no valid copy of a logical replication slot"

// Check is the result of one check before a move.
type Check struct {
	// Problem has no code. Its severity is Info if the check has passed, Warning if the move can proceed, and Critical
	// if it is refused.
	problem.Problem
	// Reply is the REST API's response text, which clients match (rows ). If it is empty, the API
	// accepts the request and the agents decide.
	Reply string
	// BadRequest is true if the request itself is invalid, even when it is scheduled for later.
	BadRequest bool
}

func passed(format string, args ...any) Check {
	return Check{Problem: problem.Problem{Severity: problem.Info, Summary: fmt.Sprintf(format, args...)}}
}

func warning(format string, args ...any) Check {
	return Check{Problem: problem.Problem{Severity: problem.Warning, Summary: fmt.Sprintf(format, args...)}}
}

func refused(reply, hint, format string, args ...any) Check {
	p := problem.Problem{Severity: problem.Critical, Summary: fmt.Sprintf(format, args...), Remedy: hint}
	return Check{Problem: p, Reply: reply}
}

// Refusal returns the text with which the REST API refuses m, or "" if it accepts m. badRequest is true if the request
// itself is invalid. A scheduled move is otherwise validated only when it is due, because the cluster may change until
// then. wouldLead queries one member; eligible members are queried until one accepts.
func (c *State) Refusal(m Move, wouldLead func(Member) bool) (reply string, badRequest bool) {
	later := !m.At.IsZero() && m.Leader == c.Leader.Name
	for _, check := range c.Validate(m) {
		if check.Reply != "" && (check.BadRequest || !later) {
			return check.Reply, check.BadRequest
		}
	}
	if m.At.IsZero() && !slices.ContainsFunc(c.Eligible(m), wouldLead) {
		return m.NotPossible(noGoodCandidates), false
	}
	return "", false
}

// Validate checks m against the keys in the store. The leader's rules validate it again when they execute it (rule
// switchover.refused).
func (c *State) Validate(m Move) []Check {
	checks := c.checkPause(m)
	if c.SwitchoverScheduled() {
		checks = append(checks, warning("this request replaces the switchover that is scheduled for %s",
			c.Failover.ScheduledAt.UTC().Format(time.RFC3339)))
	}
	lead, known := c.LeadingMember()
	switch {
	case m.Failover && known && lead.State == election.StateRunning:
		checks = append(checks, warning("the leader %s is running: a switchover loses no commits, but a failover may",
			lead.Name))
	case m.Failover:
	case m.Leader != c.Leader.Name:
		return append(checks, refused("leader name does not match",
			"the leader is "+c.Leader.Name, "member %s is not the leader of cluster %s", m.Leader, c.Scope))
	case !known:
		checks = append(checks, refused("",
			"check its agent; if that has stopped, the leader key expires, which starts a failover",
			"the leader %s is not registered in the consensus store", c.Leader.Name))
	case lead.State != election.StateRunning:
		checks = append(checks, warning("the leader's server is not running: %s", lead.State))
	}
	if m.Candidate == "" {
		return append(checks, c.checkStandbys(m))
	}
	return append(checks, c.checkCandidate(m)...)
}

func (c *State) checkPause(m Move) []Check {
	var stop Check
	switch {
	case !c.Config.Pause:
		return nil
	case !m.At.IsZero():
		stop = refused("Can't schedule switchover in the paused state",
			"switch over now, or end maintenance mode first: pghactl resume "+c.Scope,
			"can't schedule switchover in the paused state")
	case m.Candidate == "":
		stop = refused("Switchover is possible only to a specific candidate in a paused state",
			"specify one with --candidate",
			"in maintenance mode a switchover needs a candidate")
	default:
		return []Check{warning("maintenance mode is on")}
	}
	stop.BadRequest = true
	return []Check{stop}
}

// checkStandbys reports which members can be chosen if no candidate is given. In synchronous mode, only members that
// have every commit qualify (row H-193).
func (c *State) checkStandbys(m Move) Check {
	all, eligible := c.Candidates(), c.Eligible(m)
	switch {
	case len(c.Members) < 2:
		return refused(m.NotPossible("cluster does not have members except leader"),
			"see: pghactl list "+c.Scope, "cluster %s has no other member", c.Scope)
	case len(all) == 0:
		return refused(m.NotPossible(noGoodCandidates), "see: pghactl list "+c.Scope+" -e",
			"all other members of cluster %s are tagged nofailover", c.Scope)
	case len(eligible) == 0:
		return refused(m.NotPossible("can not find sync_standby"),
			"wait for a synchronous standby, or run pghactl failover, which may lose commits",
			"there is no synchronous standby to switch over to")
	case c.Config.keepSlots && !m.Failover && !slices.ContainsFunc(eligible, func(s Member) bool { return !s.LacksSlot() }):
		return refused(m.NotPossible(lacksSlotCopy), "wait until the slots are copied; see: pghactl list "+c.Scope,
			"no standby has a valid copy of every logical replication slot")
	case len(eligible) < len(all):
		return passed("one of the synchronous standbys will be promoted: %s", JoinNames(eligible))
	}
	var parts []string
	for _, s := range eligible {
		parts = append(parts, fmt.Sprintf("%s (%s)", s.Name, c.progress(s)))
	}
	return passed("the agents choose the best of: %s", strings.Join(parts, ", "))
}

// progress describes the lag of a standby, or its state if it is not running.
func (c *State) progress(m Member) string {
	lag, known := c.Lag(m.Received())
	switch {
	case m.State != election.StateRunning:
		return string(m.State)
	case !known:
		return "position unknown"
	}
	return humanize.IBytes(lag) + " behind"
}

func (c *State) checkCandidate(move Move) []Check {
	m, ok := c.Find(move.Candidate)
	switch {
	case !ok:
		return []Check{refused("candidate does not exists", "its members are: "+JoinNames(c.Members),
			"cluster %s has no member %q", c.Scope, move.Candidate)}
	case c.IsLeader(m):
		return []Check{refused(move.NotPossible("cluster does not have members except leader"),
			"choose another candidate: "+JoinNames(c.Candidates()), "member %s is already the leader of cluster %s",
			m.Name, c.Scope)}
	case m.Member.Tags.NoFailover:
		return []Check{refused(move.NotPossible(noGoodCandidates),
			"choose another candidate, or remove the tag and reload its agent", "member %s is tagged nofailover",
			m.Name)}
	case m.LacksSlot() && !move.Failover && (c.Config.keepSlots || slices.ContainsFunc(c.Eligible(Move{}), hasSlots)):
		return []Check{refused(move.NotPossible(lacksSlotCopy),
			"choose another candidate, or wait until the slot is copied; see: pghactl list "+c.Scope,
			"member %s has no valid copy of a logical replication slot", m.Name)}
	}
	var checks []Check
	switch excluded := election.SyncExcludes(c.Sync, m.Name); {
	case excluded && !move.Failover:
		choices := cmp.Or(strings.Join(c.syncStandbys(), ", "), "(there is none)")
		return []Check{refused("candidate name does not match with sync_standby",
			"choose one of: "+choices+"; only pghactl failover may lose commits",
			"member %s is not a synchronous standby", m.Name)}
	case excluded || move.Failover && c.Config.SyncMode != "" && !c.InSync(m.Name):
		checks = append(checks,
			warning("member %s is not a synchronous standby: ACKNOWLEDGED COMMITS MAY BE LOST", m.Name))
	}
	if move.Failover && !c.Config.StandbyCluster && m.Timeline != 0 && m.Timeline < c.Restore.Floor {
		checks = append(checks, warning("member %s is on timeline %d, before timeline %d of an accepted restore: "+
			"THE FAILOVER UNDOES THE RESTORE AND LOSES ALL COMMITS MADE SINCE", m.Name, m.Timeline, c.Restore.Floor))
	}
	if m.State != election.StateRunning {
		checks = append(checks, warning("the candidate's server is not running: %s", m.State))
	}
	if m.LacksSlot() {
		checks = append(checks, warning("member %s has no valid copy of a logical replication slot: its consumer "+
			"may have to be resynchronized", m.Name))
	}
	if m.Degraded != "" {
		checks = append(checks, warning("the candidate is degraded (%s); see pghactl list %s", m.Degraded, c.Scope))
	}
	if lead, ok := c.LeadingMember(); ok && m.Timeline != 0 && lead.Timeline != 0 && m.Timeline != lead.Timeline {
		checks = append(checks, warning("the candidate is on timeline %d, the leader on %d", m.Timeline, lead.Timeline))
	}
	return append(append(checks, c.checkLag(m, move)), c.checkOthers(m, move)...)
}

// hasSlots reports whether m is running with a valid copy of every logical slot.
func hasSlots(m Member) bool { return m.State == election.StateRunning && !m.LacksSlot() }

// MoreWAL returns the members, other than the leader, that have published a later timeline or position than the
// candidate of a manual failover.
func (c *State) MoreWAL(move Move) []Member {
	m, ok := c.Find(move.Candidate)
	if !ok || !move.Failover || m.Received() == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.Members), func(o Member) bool {
		if o.Timeline != 0 && m.Timeline != 0 && o.Timeline > m.Timeline {
			return c.IsLeader(o)
		}
		return c.IsLeader(o) || o.Received() <= m.Received()
	})
}

// checkOthers names the members that have more WAL than the candidate m of a manual failover, or may have.
func (c *State) checkOthers(m Member, move Move) (checks []Check) {
	if !move.Failover {
		return nil
	}
	for _, o := range c.MoreWAL(move) {
		more := fmt.Sprintf("WAL of timeline %d, and %s only of %d", o.Timeline, m.Name, m.Timeline)
		if o.Timeline <= m.Timeline || m.Timeline == 0 {
			more = fmt.Sprintf("%s more WAL than %s", humanize.IBytes(uint64(o.Received()-m.Received())), m.Name)
		}
		checks = append(checks, warning("member %s has %s: this WAL may be lost", o.Name, more))
	}
	unknown := c.MissingMembers()
	for _, o := range c.Members {
		if o.Name != m.Name && !c.IsLeader(o) && (o.Received() == 0 || m.Received() == 0) {
			unknown = append(unknown, o.Name)
		}
	}
	for _, name := range unknown {
		checks = append(checks, warning("it is unknown whether member %s has more WAL than %s", name, m.Name))
	}
	return checks
}

func (c *State) checkLag(m Member, move Move) Check {
	lag, known := c.Lag(m.Received())
	unreplayed := uint64(0)
	if m.ReplayLSN != 0 {
		unreplayed = uint64(m.Received() - m.ReplayLSN)
	}
	switch {
	case unreplayed > c.Config.maximumLag && !move.Failover:
		return warning("%s must replay %s of WAL: the switchover cancels queries that block replay there, and waits "+
			"until it has caught up", m.Name, humanize.IBytes(unreplayed))
	case unreplayed > c.Config.maximumLag:
		return warning("%s must replay %s of WAL before it is promoted, and writes are unavailable until then",
			m.Name, humanize.IBytes(unreplayed))
	case !known:
		return warning("the replication lag of %s is unknown", m.Name)
	case move.Failover && lag > 0:
		return warning("%s is %s (%d bytes) behind the last published position: this WAL may be lost",
			m.Name, humanize.IBytes(lag), lag)
	case lag > c.Config.maximumLag && m.State != election.StateRunning:
		return warning("%s is %s behind, and does not catch up in its current state", m.Name, humanize.IBytes(lag))
	case lag > c.Config.maximumLag:
		return warning("%s is %s behind: the switchover waits until it has caught up", m.Name, humanize.IBytes(lag))
	}
	return passed("%s is %s behind", m.Name, humanize.IBytes(lag))
}

// Candidates returns the members other than the leader that are not tagged nofailover.
func (c *State) Candidates() []Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(m Member) bool {
		return c.IsLeader(m) || m.Member.Tags.NoFailover
	})
}

// Eligible returns the candidates that m may promote, according to the store. A switchover is limited to the
// synchronous standbys; a manual failover is not (row H-193).
func (c *State) Eligible(m Move) []Member {
	return slices.DeleteFunc(c.Candidates(), func(s Member) bool {
		return m.Candidate != "" && s.Name != m.Candidate || !m.Failover && election.SyncExcludes(c.Sync, s.Name)
	})
}

// JoinNames returns the names of members, separated by commas.
func JoinNames(members []Member) string {
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	return strings.Join(names, ", ")
}

// Preflight checks whether a move would be slow, lose data or fail. If Validate finds no reason to refuse the move, it
// also queries the leader and the candidate concurrently.
func (c *State) Preflight(move Move, query func(Member) (api.Status, error)) []Check {
	checks := c.Validate(move)
	if slices.ContainsFunc(checks, func(check Check) bool { return check.Severity == problem.Critical }) {
		return checks
	}
	var targets []Member
	if lead, ok := c.LeadingMember(); ok {
		targets = append(targets, lead)
	}
	if m, ok := c.Find(move.Candidate); ok {
		targets = append(targets, m)
	}
	results := parallel.Map(targets, func(m Member) Check {
		status, err := query(m)
		return c.checkResponse(move, m, status, err)
	})
	return append(checks, results...)
}

// checkResponse refuses a move only if the candidate itself refuses it. An unreachable agent is only a warning, because
// the agent that receives the request queries the candidate again.
func (c *State) checkResponse(move Move, m Member, status api.Status, err error) Check {
	candidate := status.AsCandidate()
	switch why := candidate.Refusal(move.Failover); {
	case err != nil:
		return warning("the agent of %s does not respond: %s", m.Name, err)
	case why != "" && !c.IsLeader(m):
		hint := "fix the cause, or choose another candidate"
		if candidate.Refusal(true) == "" {
			hint = "choose another candidate; pghactl failover --candidate " + m.Name + " has fewer " +
				"preconditions, but may lose transactions"
		}
		return refused("", hint, "member %s cannot become the leader: %s", m.Name, why)
	case status.Pgha.Job.Kind != "":
		return warning("member %s is busy: %s", m.Name, JobLabel(m, status.Pgha.Job))
	}
	return passed("the agent of %s responds: %s, %s", m.Name, status.Role, status.State)
}

// CheckReported returns a warning for each problem of the leader that matters in a switchover.
func CheckReported(leader string, reported []problem.Problem) (checks []Check) {
	has := func(p problem.Problem) bool { return p.Code == problem.ArchivingFailed }
	if slices.ContainsFunc(reported, has) {
		checks = append(checks, warning("WAL archiving is failing on %s; the new primary takes over the waiting WAL, "+
			"which no backup has until archiving works again", leader))
	}
	for _, p := range reported {
		if p.Code == problem.RulesEdited {
			checks = append(checks, warning("on %s, %s; the new primary lacks this edit unless you first make it in %s "+
				"with pghactl edit-config", leader, p.Summary, p.Setting))
		}
	}
	return checks
}

// JobLabel returns a label for a member's running job, such as "member b: clone from a".
func JobLabel(m Member, j api.Job) string {
	label := fmt.Sprintf("member %s: %s", m.Name, j.Kind)
	if j.Detail != "" {
		label += " " + j.Detail
	}
	return label
}
