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

// Outcome classifies the effect of a member's failure.
type Outcome string

// The outcomes.
const (
	Unaffected   Outcome = "unaffected"    // the leader continues
	CommitsPause Outcome = "commits_pause" // commits wait until the leader has replaced a synchronous standby
	Failover     Outcome = "failover"      // another member becomes the leader
	Outage       Outcome = "outage"        // writes stop until an operator acts
	Unknown      Outcome = "unknown"       // the state of some member is unavailable
)

// Failure is the forecast for the sudden loss of one member's host. Its JSON form is documented output of pghactl.
type Failure struct {
	Member  string  `json:"member"`
	Outcome Outcome `json:"outcome"`
	// Leaders lists the members that may lead afterwards. There are several if they are equally good candidates.
	Leaders []string `json:"leaders"`
	// AfterSeconds is the longest time until the next leader is elected and has replayed its WAL. Its promotion adds to
	// that.
	AfterSeconds float64 `json:"after_seconds"`
	// ReplayBytes is the largest replay lag of a standby that the failover waits for. AfterSeconds includes an estimate
	// for it.
	ReplayBytes uint64 `json:"replay_bytes"`
	// Lossless is true for a failover that cannot lose an acknowledged commit. For any other failover, LostBytes is the
	// WAL that the next leader lacks at this moment.
	Lossless  bool   `json:"lossless"`
	LostBytes uint64 `json:"lost_bytes"`
	// LosesSubscribedRows is true if only subscriptions keep a failover from being lossless. The amount is unknown.
	LosesSubscribedRows bool `json:"loses_subscribed_rows,omitempty"`
	// LossUnknown is true if a synchronous failover may lose commits for another reason, which Reason gives.
	LossUnknown bool   `json:"loss_unknown,omitempty"`
	Reason      string `json:"reason,omitempty"`

	remedy string // set for an Outage
}

// forecast returns the effect of each member's failure, or nothing if there is no leader to begin with.
func forecast(responses []Response, etcd []etcdMember) []Failure {
	failures := []Failure{}
	var leader *election.View
	var standbys []*election.View
	var unchecked []string
	for _, r := range responses {
		switch {
		case r.Facts == nil || r.Facts.View == nil:
			unchecked = append(unchecked, r.Member)
		case r.Facts.leads() && leader == nil:
			leader = r.Facts.View
		default:
			standbys = append(standbys, r.Facts.View)
		}
	}
	if leader == nil && len(unchecked) == 0 {
		return failures
	}
	for _, r := range responses {
		var f Failure
		switch healthy, voters := etcdVotes(etcd, r.Member); {
		case len(unchecked) > 0:
			f = Failure{Outcome: Unknown, Reason: "could not check " + strings.Join(unchecked, ", ")}
		case voters == 0 && !r.Facts.OtherStore: // another store is assumed to survive the member
			f = Failure{Outcome: Unknown, Reason: "could not check etcd"}
		case voters > 0 && healthy <= voters/2:
			// Failsafe mode does not help, because it needs a response from every member.
			f = Failure{
				Outcome: Outage, Reason: fmt.Sprintf("etcd loses its quorum: %d of %d members remain", healthy, voters),
				remedy: etcdRemedy(etcd),
			}
		case r.Member == leader.Self.Name:
			f = leaderFailure(leader, standbys)
			f.checkLossless(r.Facts)
		default:
			f = standbyFailure(*leader, r.Member)
		}
		f.Member = r.Member
		if f.Leaders == nil {
			f.Leaders = []string{}
		}
		failures = append(failures, f)
	}
	return failures
}

// checkLossless withdraws the forecast of a lossless failover unless the leader's facts support it. The election
// protects only commits that a standby has confirmed.
func (f *Failure) checkLossless(leader *Facts) {
	if !f.Lossless {
		return
	}
	switch p := leader.Postgres; {
	case p == nil:
		f.LossUnknown = true
		f.Reason += "; could not check PostgreSQL on " + leader.Member
	case leader.ModuleNotLoaded:
		f.LossUnknown = true
		f.Reason += "; without pgha's module, a canceled commit succeeds without a standby"
	case p.LowersCommit:
		f.LossUnknown = true
		f.Reason += "; synchronous_commit is lowered for the server, a database or a role"
	case len(p.AsyncSubscriptions) > 0:
		f.LosesSubscribedRows = true
		f.Reason += "; subscription " + p.AsyncSubscriptions[0].Name + " waits for no standby"
	default:
		return
	}
	f.Lossless = false
}

// standbyFailure returns the effect of losing a standby on the leader's commits.
func standbyFailure(leader election.View, standby string) Failure {
	f := Failure{Outcome: Unaffected, Leaders: []string{leader.Self.Name}}
	failed := func(w election.Walsender) bool { return w.Name == standby }
	state, remaining := "", 0
	for _, w := range leader.Local.Walsenders {
		switch {
		case failed(w):
			state = w.SyncState
		case w.SyncState != "async" && w.State == "streaming":
			remaining++
		}
	}
	managed, setting := leader.Policy.Sync.Mode != election.SyncOff, leader.Policy.Sync.UserSetting
	if managed {
		setting = leader.Local.Sync.Setting
	}
	enough := remaining >= max(setting.Wait, 1)
	if state != "sync" && (state != "quorum" || enough) {
		return f
	}
	// This is the leader's view once the standby's connection and member key are gone.
	leader.Local.Walsenders = slices.DeleteFunc(slices.Clone(leader.Local.Walsenders), failed)
	leader.Store.Cluster.Members = withoutMember(leader.Store.Cluster.Members, standby)
	leader.Now += horizon(&leader)
	leader.LeaderLease.Sent = leader.Now
	switch {
	case election.CommitsBlocked(leader):
		f.Outcome, f.Reason = Outage,
			"commits block: synchronous_mode_strict is on, and no other standby can confirm them"
		f.remedy = "add a standby; while commits block, pghactl allow-unprotected lets them proceed"
	case !managed && !enough:
		f.Outcome, f.Reason = Outage, "commits block: too few standbys remain for your synchronous_standby_names"
		f.remedy = "add a standby, or run pghactl edit-config -s synchronous_mode=quorum"
	default:
		f.Outcome, f.Reason = CommitsPause, "it is a synchronous standby"
	}
	return f
}

func withoutMember(members []election.Member, name string) []election.Member {
	return slices.DeleteFunc(slices.Clone(members), func(m election.Member) bool { return m.Name == name })
}

// In the rehearsal of a failover, every decision comes from election.Decide, applied to copies of the standbys' views.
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
