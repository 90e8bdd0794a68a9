package sim

import (
	"slices"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Bug names a deliberate defect, in the simulated shell or by bending what the core is given. It shows that the check it is meant for can fail.
type Bug string

// The defects. Each is what a careless reading of the design would do.
const (
	NoBug                 Bug = ""
	BugNoMargin           Bug = "no margin"                 // the fencer's deadline is the end of the lease itself
	BugFencerIgnoresT     Bug = "fencer ignores T"          // the deadline passes and nothing happens
	BugSentAtReceive      Bug = "sent = receive time"       // a proof counts from the arrival of its answer
	BugKeepAliveAlone     Bug = "keep-alive alone"          // a keep-alive is taken for a proof of ownership
	BugIgnoreTerm         Bug = "ignore the raft term"      // a keep-alive answered by a former etcd leader counts
	BugAdoptByValue       Bug = "adopt by value"            // a leader key that bears the own name is taken for the own one
	BugAcquireOnDelete    Bug = "acquire on delete"         // a key that is gone is taken without proof that its lease is over
	BugPromoteUnarmed     Bug = "promote unarmed"           // start and promotion go through without an armed fencer
	BugPromoteAfterT      Bug = "promote after T"           // the fencer does not look at the deadline before a promotion or a start
	BugForgetBeforeDown   Bug = "forget before down"        // the leader lease is dropped and the fencer disarmed before the server is down
	BugReleaseRunning     Bug = "release while running"     // the leader key is released while the server still stops
	BugDownAtExit         Bug = "down at exit"              // the server counts as down as soon as its postmaster has exited
	BugHandOverEarly      Bug = "hand over early"           // the key is handed over before the shutdown checkpoint has arrived
	BugUnknownIsFailure   Bug = "unknown is failure"        // a hand-over of unknown outcome counts as not done
	BugReadOutcome        Bug = "read the outcome"          // a read decides whether a request was carried out that may still be on its way
	BugSameTimelineNumber Bug = "same timeline number"      // equal timeline numbers count as one history, and are not kept apart
	BugCloneOnGuess       Bug = "clone on a guess"          // a member without a leader clones from the first other member that answers
	BugIgnoreOthers       Bug = "ignore others"             // a candidate does not stand back behind one that is further, nor look at how far the leader was
	BugEarlyHealth        Bug = "early health"              // /primary answers 200 for as long as the lease, whatever became of it since
	BugNeverStart         Bug = "never start"               // a member that is down is never started again
	BugShortLeaseKeepsT   Bug = "short lease keeps T"       // the key moves to a shorter lease while the fencer keeps the deadline that the longer one gave
	BugFreshWithoutTerm   Bug = "fresh without term"        // a leader lease just won counts from a keep-alive that a former leader of the store answered
	BugBootstrapUnknown   Bug = "bootstrap unknown"         // a bootstrap whose publication has an unknown outcome counts as failed, and is not recognized later
	BugStaleServer        Bug = "stale server"              // a start that was not answered in time leaves the server down in the agent's eyes
	BugOvertakenStart     Bug = "overtaken start"           // a fencer that is asked how things stand says "down" although a start was asked for before
	BugTwinTimelines      Bug = "twin timelines"            // a promotion takes the next number that is free in the own directory
	BugStaleEpoch         Bug = "stale epoch"               // an arm that was not answered in time is never heard of again
	BugStaleSource        Bug = "stale source"              // data is moved away on the word of a late watch, and before the source answers
	BugShortVacancy       Bug = "short vacancy"             // the wait for a vanished key is as long as the ttl that is asked for by now, not as its lease
	BugForgetFreeze       Bug = "forget the freeze"         // an agent that starts does not look whether its server is frozen
	BugVoteReceiveLSN     Bug = "vote with the receive LSN" // the vote names what the walreceiver received in this life, before it is proven to be stopped
	BugKeepData           Bug = "keep the data's name"      // a new copy of the data keeps the name, and so the vote, of the one before
	BugThawUnknown        Bug = "unknown thaw"              // a withdrawal of unknown outcome counts as done
	BugShowIsInForce      Bug = "SHOW is in force"          // a setting counts as in force as soon as the server says that it has read it
	BugPromoteAlone       Bug = "promote alone"             // a server is promoted with commits that wait for nobody
	BugOverlappingSet     Bug = "overlapping set"           // a setting that is just being changed counts as in force
	BugSyncUnknown        Bug = "unknown sync write"        // a write of the sync key of unknown outcome counts as not done
	BugForgetPromise      Bug = "forget the promise"        // a promise does not outlive the process that gave it
	BugEarlierLife        Bug = "earlier life"              // a leader lease of an earlier life is taken up while a request of that life may still be on its way
	BugLateRed            Bug = "late red"                  // /primary answers 200 although the voters may have replaced this leader
	BugPublishEarly       Bug = "publish early"             // the new set is published alone before its members hold what was acknowledged
	BugLoosenFirst        Bug = "loosen first"              // commits wait no more before it is published that nobody else may lead
	BugReplaceAtOnce      Bug = "replace at once"           // commits wait for other standbys before those are published
	BugWinnerBehind       Bug = "winner behind"             // a frozen member takes over although another vote lies beyond its log
	BugQuorumByConfig     Bug = "quorum by configuration"   // the votes needed are computed from the configuration
	BugSetGivenUp         Bug = "set given up"              // a failsafe set changes whose promises are relied on, and a round counts by the set that was asked
	BugSetUnderWay        Bug = "set under way"             // a failsafe set is written while promises are asked for, or while the leader lease rests on them
	BugKeepClaim          Bug = "keep the claim"            // a bootstrap claim that nobody came to use is held for ever
	BugFullFreeze         Bug = "freeze on a full disk"     // a freeze counts that could not be written down
	BugLaterUnread        Bug = "later version unread"      // what a later version wrote reads as nothing
	BugLateArm            Bug = "late arm"                  // a fencer that gave no answer counts as armed, and is told nothing more
	BugAwaitNobody        Bug = "await nobody"              // a candidate does not wait for one that has more log and could lead soon
	BugLingeringStream    Bug = "lingering stream"          // a standby follows its old source until the new leader can be followed
	BugStrangerCounts     Bug = "stranger counts"           // a receiver of the log that has a member's name counts as that member
	BugForeignName        Bug = "foreign name"              // an agent that was renamed does not take its own leader key for its own, and keeps it alive
	BugOldKey             Bug = "old key"                   // a member leads by a key from before the store went back in time
	BugLendsLog           Bug = "lends log"                 // a former primary that nobody has compared gives its log to whoever asks
	BugLeaveEarly         Bug = "leave early"               // a leader that stops gives its key up before its successor has everything
	BugOutsider           Bug = "outsider"                  // a member leads that is not in the failsafe list, by whose promises the last leader may go on
	BugPromoteStandby     Bug = "promote a standby cluster" // a member does not know that it leads a standby cluster
	BugBlindStep          Bug = "blind step"                // nobody looks whether a remote cluster that is to take the writes has everything
	BugSlotAnew           Bug = "slot made anew"            // a leader makes a logical slot anew that the leader before it had
	BugSlotAhead          Bug = "slot moved ahead"          // a standby moves its copy of a logical slot on to the end of its own WAL
	BugUnconfirmed        Bug = "unconfirmed rows"          // /primary answers 200 before the standbys have confirmed the log of a new primary
)

func (w *World) bug(b Bug) bool { return w.cfg.Bug == b }

// bend changes what the core is told, for the bugs that live there.
func (a *agent) bend(v *election.View) {
	c := &v.Store.Cluster
	switch a.w.cfg.Bug {
	case BugAcquireOnDelete:
		if gap := &v.Store.Vacancy; gap.Since != 0 {
			gap.LeaseGone, gap.Lease = election.Yes, max(gap.Lease, 1)
		}
	case BugSetGivenUp, BugSetUnderWay:
		v.Failsafe.Asking, v.Failsafe.Unanswered = false, false
		v.Own.Sent = max(v.Own.Sent, v.Own.Promised)
	case BugPromoteStandby:
		v.Policy.StandbyCluster = v.Policy.StandbyCluster && c.Initialize.State != election.BootstrapDone
	case BugSlotAnew:
		v.Local.SlotsMissed = nil
	case BugOldKey:
		v.Store.Back = election.Back{}
	case BugShortVacancy:
		c.LeaderEpoch.TTL = 0
	case BugOverlappingSet:
		v.Local.Sync.Known, v.Local.Sync.InForce = a.Local.Sync.Known, a.Local.Sync.InForce
	case BugLaterUnread:
		a.w.ignorant(c)
	case BugAwaitNobody, BugLingeringStream: // who is waited for leads, and hands on what is its own
		v.Probes.Answers = slices.Clone(v.Probes.Answers)
		for i := range v.Probes.Answers {
			v.Probes.Answers[i].Soon = election.Soon{}
		}
	case BugOutsider: // a token that was written elsewhere counts
		if v.Local.Role == election.RoleStandby && !v.Own.Held() {
			v.Fencer.Revision, v.Fencer.Lease = c.LeaderEpoch.ModRevision, c.LeaderEpoch.Lease
		}
	case BugIgnoreOthers:
		c.Status.Optime = 0
		for i := range v.Probes.Answers {
			v.Probes.Answers[i].Answered = false
		}
	case BugForgetFreeze:
		c.Votes = slices.DeleteFunc(slices.Clone(c.Votes), func(o election.Vote) bool { return o.Name == v.Self.Name && !v.Local.Freeze.Recorded })
	case BugQuorumByConfig:
		c.Sync.QuorumConfig = byConfiguration(v.Policy.Sync, c.Sync.QuorumConfig)
	}
}

// byConfiguration is a quorum configuration with the quorums that the present configuration would have.
func byConfiguration(p election.SyncPolicy, e *election.QuorumConfig) *election.QuorumConfig {
	if e == nil {
		return nil
	}
	bent := *e
	bent.Sets = slices.Clone(e.Sets)
	for i, s := range e.Sets {
		wait := min(max(p.Nodes, 1), len(s.Voters))
		if p.Mode == election.SyncOn {
			wait = len(s.Voters)
		}
		bent.Sets[i].Quorum = len(s.Voters) - wait + 1
	}
	return &bent
}

// bendPlan changes what the core said.
func (a *agent) bendPlan(v *election.View, p *election.Plan) {
	idle, leader := v.Job.Kind == election.JobNone, v.Store.Cluster.Leader
	switch a.w.cfg.Bug {
	case BugAdoptByValue:
		if !v.Own.Held() && leader.Present && leader.Name == v.Self.Name && idle && a.Lease.ID != 0 {
			a.Won(election.Own{Revision: leader.ModRevision, Lease: leader.Lease, Sent: a.now(), TTL: a.Policy.TTL}, false)
		}
	case BugCloneOnGuess:
		i := slices.IndexFunc(v.Probes.Answers, func(o election.Probe) bool { return o.Answered })
		if i >= 0 && !leader.Present && idle && v.Local.Data == election.DataCluster && !v.Own.Held() && v.Store.Cluster.Initialize.State == election.BootstrapDone {
			a.spawn(func(*task) { _ = shell{a}.Clone(a.ctx(), v, election.Clone{Source: v.Probes.Answers[i].Name}) })
		}
	case BugNeverStart:
		p.Actions = slices.DeleteFunc(p.Actions, func(act election.Action) bool {
			_, standby := act.(election.StartStandby)
			_, primary := act.(election.StartPrimary)
			return standby || primary
		})
	case BugWinnerBehind:
		if v.Local.Freeze.Proven && !v.Own.Held() && (p.Rule == "freeze.wait_votes" || p.Rule == "freeze.yield" || p.Rule == "race.wait_votes") {
			if act, ok := anyWinner(v, a.Lease.ID); ok {
				p.Actions = []election.Action{act}
			}
		}
	case BugSetUnderWay, BugSetGivenUp:
		for _, act := range p.Actions {
			if write, ok := act.(election.WriteFailsafe); ok {
				a.applyBeside(dcs.WriteFailsafe(v.Own.Revision, v.Store.Cluster.FailsafeRev, write.Members))
				p.Actions = nil
			}
		}
	default:
		for i, act := range p.Actions {
			p.Actions[i] = a.bendAction(v, act)
		}
	}
}

// bendAction does something besides, or gives another action.
func (a *agent) bendAction(v *election.View, act election.Action) election.Action {
	w := a.w
	switch act := act.(type) {
	case election.Demote:
		if armed := a.Armed; w.bug(BugForgetBeforeDown) && v.Own.Held() {
			a.Drop(false)
			a.spawn(func(*task) { _ = fencerClient{a}.Disarm(a.ctx(), armed) })
		}
	case election.StopServer:
		if w.bug(BugReleaseRunning) && act.ReleaseAfter {
			a.applyBeside(dcs.ReleaseLeader(v.Own.Revision, election.Release{Name: a.n.name}, nil))
		}
	case election.WriteSync:
		return w.bendWrite(v, act)
	}
	return act
}

func (a *agent) applyBeside(txn dcs.Txn) {
	a.spawn(func(*task) { _, _ = a.store.Apply(a.ctx(), txn) })
}

// bendWrite turns one step of a change of the set into another.
func (w *World) bendWrite(v *election.View, write election.WriteSync) election.Action {
	e := write.State.QuorumConfig
	switch {
	case e == nil:
	case w.bug(BugPublishEarly) && len(e.Sets) > 1:
		next := *e
		next.Sets = e.Sets[len(e.Sets)-1:]
		write.State.QuorumConfig = &next
	case w.bug(BugLoosenFirst) && len(e.Sets) == 0 && v.Local.Sync.Setting.Wait > 0:
		return election.SetSync{}
	case w.bug(BugReplaceAtOnce) && len(e.Sets) > 1:
		last := e.Sets[len(e.Sets)-1]
		return election.SetSync{Setting: election.SyncSetting{Any: v.Policy.Sync.Mode == election.SyncQuorum, Wait: last.Wait, Names: last.Names()}}
	}
	return write
}

// anyWinner is a takeover by whoever counts enough votes, however far the others are.
func anyWinner(v *election.View, lease election.LeaseID) (election.TakeOver, bool) {
	votes := election.CountVotes(*v)
	e, ok := election.VotingQuorumConfig(*v)
	if !ok || lease == 0 || !e.Satisfied(votes) || !slices.ContainsFunc(votes, func(o election.Vote) bool { return o.Name == v.Self.Name }) {
		return election.TakeOver{}, false
	}
	c := &v.Store.Cluster
	leaderEpoch := election.LeaderEpoch{
		Epoch: c.LeaderEpoch.Epoch + 1, Holder: v.Self.Name, ParentTimeline: v.Local.Timeline,
		NextTimeline: max(c.LeaderEpoch.NextTimeline, v.Local.Timeline) + 1, LSN: v.Local.LSN, Lease: lease,
	}
	next := election.QuorumConfig{Epoch: leaderEpoch.Epoch, LeaderData: v.Local.DataID}
	return election.TakeOver{
		LeaderEpoch: leaderEpoch, Over: c.Leader.ModRevision, Votes: votes, Sync: election.SyncState{Leader: v.Self.Name, QuorumConfig: &next},
	}, true
}
