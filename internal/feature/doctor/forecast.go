package doctor

import (
	"fmt"
	"slices"
	"strings"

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
	case leader.CanceledCommits:
		f.LossUnknown = true
		f.Reason += "; no standby has confirmed the commits that clients canceled"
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
