package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
)

// The keys of a failed member stay in the store until its lease expires, and then vanish. This file corrects both with
// what the agents report.

// Live is what a client found out by querying the agents and the servers of the store.
type Live struct {
	Now     time.Time
	Reports []Report
	Etcd    []dcs.StoreMember
	// LeaseRemaining is the time until the leader's lease expires, in whole seconds, or nil if it was not read.
	LeaseRemaining *time.Duration
}

// MissingMember is a former member that is expected to return.
type MissingMember struct {
	Name string `json:"name"`
	Host string `json:"host,omitempty"`
	Port int    `json:"port,omitempty"`
	// Since is when its key disappeared, or nil if no running agent observed that.
	Since *time.Time `json:"since,omitempty"`
}

// State returns the text to display as the member's state.
func (m MissingMember) State() string {
	if m.Since == nil {
		return "missing"
	}
	return "missing since " + m.Since.UTC().Format("15:04:05 UTC")
}

// ExpectedMembers lists the members that should exist. Only a leader on Kubernetes writes it, from its StatefulSets.
const ExpectedMembers = storekey.Key[[]string]("pgha/expected_members")

// Expected returns the value of ExpectedMembers. It returns nil, which stands for any member, if the list omits the
// leader and is therefore outdated.
func (c *State) Expected() []string {
	names, _ := ExpectedMembers.In(c.Snapshot)
	if c.Leader.Present && !slices.Contains(names, c.Leader.Name) {
		return nil
	}
	return names
}

// RemovedMembers lists the members that an operator has removed. An agent that registers deletes its name.
const RemovedMembers = storekey.Key[[]string]("pgha/removed_members")

// SameMember returns a predicate for the names that stand for a member: its own, and that of its replication slot.
func SameMember(name string) func(string) bool {
	return func(other string) bool { return election.SlotName(other) == election.SlotName(name) }
}

// removed reports whether the member with the given slot name was removed on purpose.
func (c *State) removed(slot string) bool {
	if names, _ := RemovedMembers.In(c.Snapshot); slices.ContainsFunc(names, SameMember(slot)) {
		return true
	}
	names := c.Expected()
	return len(names) > 0 &&
		!slices.ContainsFunc(names, func(name string) bool { return election.SlotName(name) == slot })
}

// MissingMembers returns the sorted names of the members that have no key, although the failsafe set or the sync key
// names them, or the leader retains their replication slot. In the last case the name is that of the slot, and a member
// that was removed on purpose does not count.
func (c *State) MissingMembers() []string {
	bySlot := map[string]string{}
	for _, slot := range c.Status.RetainSlots {
		if !c.removed(slot) {
			bySlot[slot] = slot
		}
	}
	for _, m := range c.Failsafe {
		bySlot[election.SlotName(m.Name)] = m.Name
	}
	if c.Config.SyncMode != "" {
		for _, name := range c.syncStandbys() {
			bySlot[election.SlotName(name)] = name
		}
	}
	for _, m := range c.Members {
		delete(bySlot, election.SlotName(m.Name))
	}
	delete(bySlot, election.SlotName(c.Leader.Name)) // reported as LeaderNotRegistered
	return slices.Sorted(maps.Values(bySlot))
}

func missingProblem(m MissingMember) Problem {
	return Problem{Member: m.Name, Problem: problem.New(problem.MemberMissing,
		"is %s: it is not registered in the consensus store", m.State()).
		WithRemedy(
			"check its host, its agent and its connection to the consensus store; if it is gone permanently, run " +
				"pghactl member remove",
		)}
}

// AddLive completes v, whose problems must include those that the store shows. It marks the members that do not
// respond, adds the missing ones and the problems that the agents report, and sets the headline.
func (v *View) AddLive(live Live) {
	v.Etcd = live.Etcd
	if v.reachesNoAgent(live) {
		v.Problems = append(v.Problems, Problem{Problem: problem.New(problem.AgentsUnreachable,
			"could not reach any agent from this host, so this status comes from the consensus store alone: %s",
			live.Reports[0].Error).
			WithRemedy("check the members' hosts, and this host's access to their REST API")})
	} else {
		v.AddReports(live.Reports)
		v.markNotResponding(live)
	}
	v.addMissing(live)
	// These come last, because a member that already has a problem gets none for its failure to respond.
	v.Problems = append(v.Problems, PatroniVersionProblems(v.Source.Cluster.Members)...)
	slices.SortStableFunc(v.Problems, func(a, b Problem) int {
		return cmp.Compare(a.Severity.Rank(), b.Severity.Rank())
	})
	v.Headline = v.headline(live)
}

// leaseTTL returns the lifetime of the leader's lease.
func (c *State) leaseTTL() time.Duration {
	if c.LeaderEpoch.Lease == c.Leader.Lease && c.LeaderEpoch.TTL != 0 {
		return c.LeaderEpoch.TTL
	}
	return c.Config.ttl
}

// reachesNoAgent reports whether no agent responds although the leader renews its lease. The cause is then probably
// on the side of the client.
func (v *View) reachesNoAgent(live Live) bool {
	if len(live.Reports) == 0 || v.FromAgents || v.Leader == "" ||
		slices.ContainsFunc(live.Reports, func(r Report) bool { return !r.NoResponse }) {
		return false
	}
	ttl := v.Source.leaseTTL()
	return live.LeaseRemaining == nil || *live.LeaseRemaining+time.Second >= ttl-election.RenewInterval(ttl)
}

// expirySlack covers the rounding of a lease's remaining time, and etcd's interval between checks for expired leases.
const expirySlack = 2 * time.Second

func (v *View) markNotResponding(live Live) {
	for i := range v.Members {
		m := &v.Members[i]
		r := reportOf(live.Reports, m.Name)
		if !r.NoResponse {
			continue
		}
		m.NotResponding, m.State = true, "not responding"
		switch {
		case m.Name == v.Leader:
			v.Problems = slices.Insert(v.Problems, 0, Problem{
				Member:  m.Name,
				Problem: v.leaderNotResponding(m, r, live),
			})
		case !slices.ContainsFunc(v.Problems,
			func(p Problem) bool { return p.Member == m.Name && p.Severity != problem.Info }):
			v.Problems = append(v.Problems, Problem{Member: m.Name, Problem: problem.New(problem.MemberNotResponding,
				"its agent does not respond: %s", r.Error).WithRemedy("check its host, its agent and the network")})
		}
	}
}

// leaderNotResponding returns the problem of an unresponsive leader, and adds the time until a failover to m.
func (v *View) leaderNotResponding(m *MemberView, r Report, live Live) problem.Problem {
	p := problem.New(problem.LeaderNotResponding, "the leader's agent does not respond: %s", r.Error)
	available := slices.ContainsFunc(v.Source.Candidates(), func(candidate Member) bool {
		r := reportOf(live.Reports, candidate.Name)
		return candidate.State == election.StateRunning && !r.NoResponse
	})
	switch {
	case v.Pause:
		return p.WithRemedy("check its host; there is no automatic failover until you run pghactl resume %s", v.Cluster)
	case !available:
		return p.WithRemedy("check its host; no failover is possible, because no eligible standby responds")
	}
	remaining := v.Source.leaseTTL()
	if live.LeaseRemaining != nil {
		remaining = *live.LeaseRemaining
	}
	m.FailoverInSeconds = int((remaining + expirySlack).Seconds())
	m.State += fmt.Sprintf(", failover in at most %d s", m.FailoverInSeconds)
	return p.WithField("failover_in_seconds", float64(m.FailoverInSeconds)).
		WithRemedy("wait for the failover, then check its host; if the leader keeps renewing its lease, check the " +
			"network between this host and its REST API")
}

func reportOf(reports []Report, member string) Report {
	i := slices.IndexFunc(reports, func(r Report) bool { return r.Member == member })
	if i < 0 {
		return Report{}
	}
	return reports[i]
}

// addMissing merges the missing members that the store shows with those that the agents remember.
func (v *View) addMissing(live Live) {
	bySlot := map[string]MissingMember{}
	for _, name := range v.Source.MissingMembers() {
		bySlot[election.SlotName(name)] = MissingMember{Name: name}
	}
	for _, r := range live.Reports {
		if r.Cluster == nil {
			continue
		}
		for _, known := range r.Cluster.Members {
			slot, since := election.SlotName(known.Name), live.Now.Add(-time.Duration(known.MissingMS)*time.Millisecond)
			since = since.UTC().Truncate(time.Second)
			if v.Source.removed(slot) {
				continue
			}
			// An agent that was cut off noticed the departure late, so the earliest time is the most accurate.
			if first := bySlot[slot].Since; known.MissingMS > 0 && (first == nil || since.Before(*first)) {
				host, port := Member{Member: election.Member{ConnURL: known.ConnURL}}.HostPort()
				number, _ := strconv.Atoi(port)
				bySlot[slot] = MissingMember{Name: known.Name, Host: host, Port: number, Since: &since}
			}
		}
	}
	for _, m := range v.Members { // an agent's view may be older than this one
		delete(bySlot, election.SlotName(m.Name))
	}
	v.Problems = slices.DeleteFunc(v.Problems, func(p Problem) bool { return p.Code == problem.MemberMissing })
	v.Missing = slices.SortedFunc(maps.Values(bySlot), func(a, b MissingMember) int {
		return cmp.Compare(a.Name, b.Name)
	})
	for _, m := range v.Missing {
		v.Problems = append(v.Problems, missingProblem(m))
	}
}

// EtcdSummary describes the servers of the store in one line. It is empty if they are unknown.
func (v *View) EtcdSummary() string {
	if len(v.Etcd) == 0 {
		return ""
	}
	var up, down []string
	voters, votersUp := 0, 0
	for _, m := range v.Etcd {
		name := cmp.Or(m.Name, m.Endpoint, "a member that was never started")
		switch {
		case m.Leader:
			name += " (leader)"
		case m.Learner:
			name += " (learner)"
		}
		if m.Healthy {
			up = append(up, name)
		} else {
			down = append(down, name)
		}
		if !m.Learner {
			if voters++; m.Healthy {
				votersUp++
			}
		}
	}
	text := fmt.Sprintf("%d of %s up", len(up), plural(len(v.Etcd), "member"))
	if needed := voters/2 + 1; votersUp < needed && v.FromAgents {
		text += fmt.Sprintf(", %s needed for a quorum", plural(needed, "voter"))
	}
	if len(up) > 0 {
		text += ": " + strings.Join(up, ", ")
	}
	if len(down) > 0 {
		text += "; unreachable: " + strings.Join(down, ", ")
	}
	return text
}
