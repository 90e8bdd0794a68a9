package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// This file rehearses a failover. Every decision comes from election.Decide, applied to copies of the standbys' views.
// The code here only plays their environment, in which requests take no time and never fail.

const (
	rehearsalTick = 100 * time.Millisecond
	// roundsPerTick is enough for the longest chain of steps without a wait: probe, freeze, vote and acquire.
	roundsPerTick = 8
	// replayPerTick is the assumed speed of WAL replay, 80 MiB per second. The real speed depends on the workload.
	replayPerTick = 8 << 20
)

// replayTime returns how long a standby needs to replay the WAL that it has received, in whole ticks.
func replayTime(v *election.View) time.Duration {
	return time.Duration(v.Local.ReplayLag/replayPerTick) * rehearsalTick
}

// horizon returns a time after which no rule waits any longer.
func horizon(v *election.View) time.Duration { return 3*v.Policy.TTL + 15*time.Second }

// rehearsal is a cluster whose leader has failed.
type rehearsal struct {
	store    election.Cluster
	standbys []*election.View
	// plans holds the last plan of each standby.
	plans []election.Plan
}

// leaderFailure returns the effect of losing the leader just after it has renewed its lease, which is the worst case.
func leaderFailure(leader *election.View, standbys []*election.View) Failure {
	if len(standbys) == 0 {
		return Failure{
			Outcome: Outage,
			Reason:  "there is no standby",
			remedy:  "start another member with the same scope",
		}
	}
	r := newRehearsal(leader, standbys)
	limit := horizon(leader) + replayTime(slowestReplay(standbys))
	for elapsed := rehearsalTick; elapsed <= limit; elapsed += rehearsalTick {
		r.advance()
		if r.store.Leader.Present && elapsed >= leader.LeaderLease.TTL {
			r.expireLeader()
		}
		winners := r.decide()
		if len(winners) == 0 {
			continue
		}
		f := Failure{Outcome: Failover, AfterSeconds: elapsed.Seconds(), Reason: "after the lease has expired"}
		f.Lossless = r.store.Sync.Active() // the rules then admit only a member with every acknowledged commit
		if r.store.Leader.Present {
			f.Reason = "by the votes of the standbys"
		}
		for _, v := range winners {
			f.Leaders = append(f.Leaders, v.Self.Name)
			if !f.Lossless {
				f.LostBytes = max(f.LostBytes, pgstate.Behind(leader.Local.LSN, v.Local.LSN))
			}
		}
		r.addReplay(&f, winners)
		return f
	}
	if leader.Policy.Pause {
		return Failure{Outcome: Outage, Reason: "maintenance mode is on", remedy: "pghactl resume"}
	}
	var reasons []string
	for i, v := range r.standbys {
		reason := cmp.Or(r.plans[i].Ineligibility(v), r.plans[i].Reason)
		reasons = append(reasons, v.Self.Name+": "+reason)
	}
	return Failure{
		Outcome: Outage, Reason: strings.Join(reasons, "\n"),
		remedy: "add a standby, or remove the reason why none can be promoted (see the forecast)",
	}
}

func slowestReplay(standbys []*election.View) *election.View {
	return slices.MaxFunc(standbys, func(a, b *election.View) int {
		return cmp.Compare(a.Local.ReplayLag, b.Local.ReplayLag)
	})
}

// addReplay adds the replay that the failover waits for. A voter replays its WAL before it votes, which the rehearsal
// has already counted. A winner without a vote does so before its promotion.
func (r *rehearsal) addReplay(f *Failure, winners []*election.View) {
	awaited := slices.DeleteFunc(slices.Clone(r.standbys), func(v *election.View) bool {
		return !v.Local.Freeze.Proven && !slices.Contains(winners, v)
	})
	v := slowestReplay(awaited)
	f.ReplayBytes = v.Local.ReplayLag
	if replayTime(v) == 0 {
		return
	}
	if !v.Local.Freeze.Proven {
		f.AfterSeconds += replayTime(v).Seconds()
	}
	f.Reason += fmt.Sprintf("; %s must first replay %s of WAL", v.Self.Name, humanize.IBytes(f.ReplayBytes))
}

func newRehearsal(leader *election.View, standbys []*election.View) *rehearsal {
	r := &rehearsal{store: leader.Store.Cluster, plans: make([]election.Plan, len(standbys))}
	for _, original := range standbys {
		v := *original
		r.store.Revision = max(r.store.Revision, v.Store.Revision)
		// The members were observed at different moments. The leader's WAL senders show all positions at the same one.
		for _, w := range leader.Local.Walsenders {
			if w.Name == v.Self.Name && w.State == "streaming" && w.LSN != 0 && v.Local.LSN != 0 {
				v.Local.LSN = w.LSN
			}
		}
		v.Local.Streaming = false
		v.Probes = election.Probes{}
		v.Commands = nil
		v.LeaderHeartbeat.RecordResponse(v.Now)
		r.standbys = append(r.standbys, &v)
	}
	r.publish(nil)
	return r
}

// publish delivers a changed store to the standbys that can reach it.
func (r *rehearsal) publish(vanished []election.Leader) {
	r.store.Revision++
	for _, v := range r.standbys {
		if v.Fresh() {
			v.Store.ApplySnapshot(&r.store, vanished, v.Now)
		}
	}
}

// advance lets one tick pass, in which the leader responds to no heartbeat.
func (r *rehearsal) advance() {
	for _, v := range r.standbys {
		if v.Fresh() {
			v.Store.FreshAt = v.Now + rehearsalTick
		}
		v.Now, v.Wall = v.Now+rehearsalTick, v.Wall.Add(rehearsalTick)
		v.Local.At = v.Now
		v.LeaderHeartbeat.RecordMiss(v.Fresh())
	}
}

func (r *rehearsal) expireLeader() {
	key := r.store.Leader
	r.store.Leader, r.store.Members = election.Leader{}, withoutMember(r.store.Members, key.Name)
	r.publish([]election.Leader{key})
}

// decide lets all standbys decide and act until nothing changes. It returns those that try to become the leader.
func (r *rehearsal) decide() (winners []*election.View) {
	for range roundsPerTick {
		for i, v := range r.standbys {
			r.plans[i] = election.DecideOn(v)
			if slices.ContainsFunc(r.plans[i].Actions, acquires) {
				winners = append(winners, v)
			}
		}
		if len(winners) > 0 {
			return winners
		}
		changed := false
		for i, v := range r.standbys {
			for _, action := range r.plans[i].Actions {
				changed = r.execute(v, action) || changed
			}
		}
		if !changed {
			break
		}
	}
	return nil
}

func acquires(action election.Action) bool {
	switch action.(type) {
	case election.AcquireLeader, election.QuorumFailover:
		return true
	default:
		return false
	}
}

// execute applies an action that is part of an election, and reports whether it was one.
func (r *rehearsal) execute(v *election.View, action election.Action) bool {
	freeze := &v.Local.Freeze
	switch a := action.(type) {
	case election.ProbePeers:
		v.Probes = election.Probes{StartedAt: v.Now, DoneAt: v.Now, Responses: r.probe(v)}
	case election.CheckLease:
		v.Store.ApplyLeaseStatus(a.Lease, true)
	case election.FreezeServer:
		freeze.Record(a.Epoch, a.LeaderRevision, v.Now)
		if v.Now-freeze.Since < replayTime(v) {
			return false
		}
		freeze.Proven = true
		freeze.Timeline = v.Local.Timeline
		freeze.LSN = v.Local.LSN
	case election.CastVote:
		freeze.SendVote(a.Vote)
		r.storeVote(a.Vote)
	case election.WithdrawVote:
		freeze.VotesEnded(freeze.Votes)
		r.storeVote(election.Vote{Name: v.Self.Name})
	case election.Thaw:
		freeze.Thaw(v.Now)
	default:
		return false
	}
	return true
}

func (r *rehearsal) storeVote(vote election.Vote) {
	vote.ModRevision = r.store.Revision + 1
	votes := slices.DeleteFunc(slices.Clone(r.store.Votes), func(old election.Vote) bool {
		return old.Name == vote.Name
	})
	r.store.Votes = append(votes, vote)
	slices.SortFunc(r.store.Votes, func(a, b election.Vote) int { return strings.Compare(a.Name, b.Name) })
	r.publish(nil)
}

// probe returns the responses of the other standbys.
func (r *rehearsal) probe(from *election.View) (responses []election.Probe) {
	for _, v := range r.standbys {
		if v == from {
			continue
		}
		p := election.Probe{Name: v.Self.Name, Pending: election.PendingCandidacy(*v)}
		if v.Local.Server == election.ServerRunning {
			p.Responded = true
			p.Role = v.Local.Role
			p.Timeline = v.Local.Timeline
			p.LSN = v.Local.LSN
			p.NoFailover, p.Priority = v.Self.Tags.NoFailover, v.Self.Tags.FailoverPriority
			p.WatchdogFailed, p.Lost = election.CannotLead(*v) != "", election.LostLeader(*v)
		}
		responses = append(responses, p)
	}
	return responses
}
