package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/election"
)

// Move is a switchover or a failover that somebody asks for.
type Move struct {
	Leader    string // that leads now, of a switchover
	Candidate string // to lead next; empty: the best one
	At        time.Time
	Failover  bool // by hand: it may choose a member that lacks commits
}

// Word is what it is called.
func (m Move) Word() string {
	if m.Failover {
		return "failover"
	}
	return "switchover"
}

// NotPossible is how the REST interface says that the move cannot be done.
func (m Move) NotPossible(why string) string { return m.Word() + " is not possible: " + why }

// noGoodCandidates is the reason that programs look for when no member would lead (row R-107).
const noGoodCandidates = "no good candidates have been found"

// Level says what a check means for a move.
type Level string

// The levels of a check.
const (
	OK   Level = "ok"
	Warn Level = "warn" // worth knowing
	Stop Level = "stop" // it cannot be done
)

// Check is one thing that was looked at before a move.
type Check struct {
	Level Level
	Text  string
	Hint  string // what to do about a Stop
	// Reply is how the REST interface says it: programs look for these words (rows ). Empty: it leaves that to the agents.
	Reply string
	// Now: it speaks against asking at all, also for something that is to be done later.
	Now bool
}

func good(format string, args ...any) Check {
	return Check{Level: OK, Text: fmt.Sprintf(format, args...)}
}

func worth(format string, args ...any) Check {
	return Check{Level: Warn, Text: fmt.Sprintf(format, args...)}
}

func impossible(reply, hint, format string, args ...any) Check {
	return Check{Level: Stop, Text: fmt.Sprintf(format, args...), Hint: hint, Reply: reply}
}

// Refusal is how the REST interface refuses a move, empty: it does not. now: it may not even be asked for. What is scheduled is
// judged when its time has come: by then all may be different. wouldLead asks one member; the eligible ones are asked until one would.
func (c *State) Refusal(m Move, wouldLead func(Member) bool) (reply string, now bool) {
	later := !m.At.IsZero() && m.Leader == c.Leader.Name
	for _, check := range c.Judge(m) {
		if check.Reply != "" && (check.Now || !later) {
			return check.Reply, check.Now
		}
	}
	if m.At.IsZero() && !slices.ContainsFunc(c.Eligible(m), wouldLead) {
		return m.NotPossible(noGoodCandidates), false
	}
	return "", false
}

// Judge says by what the store holds whether a move can be done, and what is worth knowing of it. The leader's rules judge it again
// when they carry it out (election: switchover.refused).
func (c *State) Judge(m Move) []Check {
	checks := c.judgePause(m)
	if !c.Failover.IsZero() && !c.Failover.ScheduledAt.IsZero() {
		checks = append(checks, worth("a switchover is scheduled for %s already; this request takes its place",
			c.Failover.ScheduledAt.UTC().Format(time.RFC3339)))
	}
	lead, known := c.LeadingMember()
	switch {
	case m.Failover && known && lead.State == election.StateRunning:
		checks = append(checks, worth("the leader %s runs: switchover would lose nothing, failover may", lead.Name))
	case m.Failover:
	case m.Leader != c.Leader.Name:
		return append(checks, impossible("leader name does not match", "the leader is "+c.Leader.Name, "member %s is not the leader of cluster %s", m.Leader, c.Scope))
	case !known:
		checks = append(checks, impossible("", "its agent is probably dead; the key expires by itself, then a standby takes over",
			"the leader %s publishes nothing about itself", c.Leader.Name))
	case lead.State != election.StateRunning:
		checks = append(checks, worth("the leader's server does not run normally: %s", lead.State))
	}
	if m.Candidate == "" {
		return append(checks, c.judgeStandbys(m))
	}
	return append(checks, c.judgeCandidate(m)...)
}

func (c *State) judgePause(m Move) []Check {
	var stop Check
	switch {
	case !c.Config.Pause:
		return nil
	case !m.At.IsZero():
		stop = impossible("Can't schedule switchover in the paused state", "do it now, or end maintenance mode first: pghactl resume "+c.Scope,
			"can't schedule switchover in the paused state")
	case m.Candidate == "":
		stop = impossible("Switchover is possible only to a specific candidate in a paused state", "name it with --candidate",
			"in maintenance mode a switchover needs a candidate")
	default:
		return []Check{worth("maintenance mode is on")}
	}
	stop.Now = true
	return []Check{stop}
}

// judgeStandbys says who can be chosen when nobody is named: in synchronous mode only a member that has every commit (row H-193).
func (c *State) judgeStandbys(m Move) Check {
	all, fit := c.Candidates(), c.Eligible(m)
	switch {
	case len(c.Members) < 2:
		return impossible(m.NotPossible("cluster does not have members except leader"), "see: pghactl list "+c.Scope, "cluster %s has no other member", c.Scope)
	case len(all) == 0:
		return impossible(m.NotPossible(noGoodCandidates), "see: pghactl list "+c.Scope+" -e",
			"all other members of cluster %s are tagged nofailover", c.Scope)
	case len(fit) == 0:
		return impossible(m.NotPossible("can not find sync_standby"), "bring a standby to streaming, or choose what may be lost: pghactl failover",
			"there is no synchronous standby to switch over to")
	case len(fit) < len(all):
		return good("one of the synchronous standbys takes over: %s", JoinNames(fit))
	}
	var parts []string
	for _, s := range fit {
		parts = append(parts, fmt.Sprintf("%s (%s)", s.Name, c.progress(s)))
	}
	return good("the agents choose the best of: %s", strings.Join(parts, ", "))
}

// progress is how far a standby is.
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

func (c *State) judgeCandidate(move Move) []Check {
	m, ok := c.Find(move.Candidate)
	switch {
	case !ok:
		return []Check{impossible("candidate does not exists", "its members are: "+JoinNames(c.Members),
			"cluster %s has no member %q", c.Scope, move.Candidate)}
	case c.IsLeader(m):
		return []Check{impossible(move.NotPossible("cluster does not have members except leader"),
			"choose another candidate: "+JoinNames(c.Candidates()), "member %s is already the leader of cluster %s", m.Name, c.Scope)}
	case m.Member.Tags.NoFailover:
		return []Check{impossible(move.NotPossible(noGoodCandidates),
			"choose another candidate, or take the tag off and reload its agent", "member %s is tagged nofailover", m.Name)}
	}
	var checks []Check
	switch barred := election.SyncBars(c.Sync, m.Name); {
	case barred && !move.Failover:
		return []Check{impossible("candidate name does not match with sync_standby",
			"choose one of: "+cmp.Or(strings.Join(c.syncStandbys(), ", "), "(there is none)")+"; only pghactl failover may lose commits", "member %s is not a synchronous standby", m.Name)}
	case barred || move.Failover && c.Config.SyncMode != "" && !c.InSync(m.Name):
		checks = append(checks, worth("member %s is not a synchronous standby: ACKNOWLEDGED COMMITS MAY BE LOST", m.Name))
	}
	if m.State != election.StateRunning {
		checks = append(checks, worth("the candidate's server does not run normally: %s", m.State))
	}
	if lead, ok := c.LeadingMember(); ok && m.Timeline != 0 && lead.Timeline != 0 && m.Timeline != lead.Timeline {
		checks = append(checks, worth("the candidate is on timeline %d, the leader on %d", m.Timeline, lead.Timeline))
	}
	return append(checks, c.judgeLag(m, move))
}

func (c *State) judgeLag(m Member, move Move) Check {
	lag, known := c.Lag(m.Received())
	todo := uint64(0)
	if m.ReplayLSN != 0 {
		todo = uint64(m.Received() - m.ReplayLSN)
	}
	switch {
	case todo > c.Config.maximumLag:
		return worth("%s has %s of WAL to replay before it can lead, and nobody can write meanwhile", m.Name, humanize.IBytes(todo))
	case !known:
		return worth("how far %s is behind is not known", m.Name)
	case move.Failover && lag > 0:
		return worth("%s is %s (%d bytes) behind the last published position: so much may be lost", m.Name, humanize.IBytes(lag), lag)
	case lag > c.Config.maximumLag:
		return worth("%s is %s behind: the switchover takes as long as it needs to catch up", m.Name, humanize.IBytes(lag))
	}
	return good("%s is %s behind", m.Name, humanize.IBytes(lag))
}

// Candidates are the members that may lead next.
func (c *State) Candidates() []Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(m Member) bool { return c.IsLeader(m) || m.Member.Tags.NoFailover })
}

// Eligible are those that a move may end at, by what the store says: a switchover stays within the synchronous set, a failover by
// hand need not (row H-193).
func (c *State) Eligible(m Move) []Member {
	return slices.DeleteFunc(c.Candidates(), func(s Member) bool {
		return m.Candidate != "" && s.Name != m.Candidate || !m.Failover && election.SyncBars(c.Sync, s.Name)
	})
}

// JoinNames writes the names of members with commas.
func JoinNames(members []Member) string {
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	return strings.Join(names, ", ")
}
