package election

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// RuleID is the stable identifier of a rule, used in logs, metrics, the API and the documentation.
type RuleID string

// Plan is the result of one decision.
type Plan struct {
	Rule   RuleID
	Reason string
	// Change describes the event or action that would change the decision. It is empty in normal operation.
	Change string
	// Problem marks a plan that should be reported to the operator.
	Problem bool
	Actions []Action
	// Wake is the maximum time until the next decision if no event occurs. Zero selects the default interval.
	Wake time.Duration
}

// String returns the one-line form shown in logs and tools.
func (p Plan) String() string {
	names := make([]string, len(p.Actions))
	for i, a := range p.Actions {
		names[i] = a.name()
	}
	if len(names) == 0 {
		return fmt.Sprintf("%s: %s", p.Rule, p.Reason)
	}
	return fmt.Sprintf("%s: %s [%s]", p.Rule, p.Reason, strings.Join(names, ", "))
}

// Action is one step of a plan. The set of implementations is closed.
//
//sumtype:decl
type Action interface {
	// name returns a human-readable description.
	name() string
}

// ActionText returns a human-readable description of an action, including its target.
func ActionText(a Action) string { return a.name() }

// ClaimBootstrap tries to acquire the bootstrap claim; the winner runs the bootstrap job. Reclaim takes the claim over
// from a pgha member that died during bootstrap.
type ClaimBootstrap struct{ Reclaim bool }

// Bootstrap creates the cluster in an empty directory. If From is set, it clones that source to form a standby cluster.
type Bootstrap struct{ From Source }

// WriteInitialize publishes the local system identifier as the cluster's.
type WriteInitialize struct{}

// ProbePeers starts a probe of all other members.
type ProbePeers struct{}

// CheckLease queries the store for whether the lease of the deleted leader key has expired.
type CheckLease struct{ Lease LeaseID }

// AcquireLeader tries to create the leader key under the agent's lease. Sync is written to the sync key in the same
// transaction; nil leaves the key unchanged.
type AcquireLeader struct {
	LeaderEpoch LeaderEpoch
	Sync        *SyncState
	// Restore, if not nil, is the accepted restore to record in the same transaction.
	Restore *Restore
	// Revert, if not nil, replaces the upgrade key in the same transaction, and provides the system identifier.
	Revert *Upgrade
}

// RestoreLeaderKey overwrites the outdated leader key in a rolled-back store with that of the running primary, and
// restores the sync key.
type RestoreLeaderKey struct {
	LeaderEpoch LeaderEpoch
	Sync        SyncState
}

// QuorumFailover replaces or creates the leader key on the basis of Votes. A single transaction compares the leader
// key, the sync key, the epoch key and each counted vote, and publishes a quorum configuration that inherits the old
// one.
type QuorumFailover struct {
	LeaderEpoch LeaderEpoch
	// Over is the revision of the leader key to replace, or zero if the key is absent.
	Over  int64
	Votes []Vote
	Sync  SyncState
}

// SetSync applies a value of synchronous_standby_names and verifies that it is in effect.
type SetSync struct{ Setting pgstate.SyncSetting }

// WriteSync publishes the quorum configuration, provided that the sync key still has the observed revision.
type WriteSync struct{ State SyncState }

// DeleteSync removes the sync key after synchronous replication has been disabled.
type DeleteSync struct{}

// FreezeServer durably records that this member stops following the holder of a leader key, then stops the WAL receiver
// and archive recovery and verifies that both have stopped.
type FreezeServer struct {
	Epoch          uint64
	LeaderRevision int64
	Leader         string
}

// CastVote publishes the end of the frozen server's WAL.
type CastVote struct{ Vote Vote }

// WithdrawVote empties this member's vote key at Revision, provided that the leader at LeaderRevision still leads. A
// zero Revision means that the key is absent; the write then blocks a vote that is still in flight. The server may
// follow that leader again only after the write is known to have succeeded. LeaderRevision is zero if another member
// leads by now.
type WithdrawVote struct{ Revision, LeaderRevision int64 }

// Thaw removes the freeze record. The next decision lets the server follow the leader again.
type Thaw struct{ Why string }

// RequestPromises requests a promise not to compete for the leader key from every member of the failsafe set.
type RequestPromises struct{ Members []FailsafeMember }

// AdoptHandOver adopts a leader key that was handed over to this member's offered lease.
type AdoptHandOver struct{ Revision int64 }

// Promote arms the fencer and promotes the running standby. Sync is applied before the promotion is signaled.
type Promote struct{ Sync pgstate.SyncSetting }

// StartPrimary arms the fencer and restarts the former primary as a primary.
type StartPrimary struct{}

// StartStandby starts the server as a standby. If Upstream is empty, the server only serves reads and waits.
type StartStandby struct{ Upstream, ConnURL string }

// Follow changes the upstream of the running standby with a reload.
type Follow struct{ Upstream, ConnURL string }

// Demote kills the local server immediately and proves that it is down.
type Demote struct{ Why string }

// StopServer stops the server, with a fast shutdown if Fast is set and an immediate one otherwise. ReleaseAfter
// releases the leader key with a release record once the server is down. After a fast shutdown, it does so as
// soon as the server can no longer write and one of the Successors has all WAL, without waiting for the archiver.
//
// Stalled allows a short time for a clean shutdown and then kills the server.
type StopServer struct {
	Fast, ReleaseAfter bool
	Stalled            bool
}

// ReleaseLeader deletes this member's leader key and writes a release record. The server must be down, or be a standby
// in a standby cluster.
type ReleaseLeader struct{ Why string }

// Resign gives up the leader key of a stalled primary. The member fails its health check and stops renewing its lease,
// kills the server, and releases the key when no process of the server can run again.
type Resign struct{ Why string }

// ForgetLeader drops the local leader lease without writing to the store, because the lease is lost.
type ForgetLeader struct{}

// HandOver shuts the server down cleanly and moves the leader key to the candidate's offered lease. If OfferRevision is
// zero, the candidate is a Patroni member and the key is released instead.
type HandOver struct {
	Candidate     string
	OfferRevision int64
	// Sync is written to the sync key with the handover. It is nil in asynchronous mode.
	Sync *SyncState
}

// StepDown shuts the primary down cleanly and verifies that the remote cluster to follow has all of its WAL. The member
// keeps the leader key.
type StepDown struct{ To Source }

// StayPrimary removes standby_cluster from the configuration because the primary cannot step down.
type StayPrimary struct{ Why string }

// OfferLease publishes this member's lease as the handover target for the given leader key revision.
type OfferLease struct{ For int64 }

// WithdrawOffer deletes this member's offer.
type WithdrawOffer struct{ Revision int64 }

// ReleaseAbandonedKey releases a leader key that has outlived this member's leader lease.
type ReleaseAbandonedKey struct{ Key Leader }

// DeleteUnleasedKey deletes a leader key that has no lease.
type DeleteUnleasedKey struct {
	Name     string
	Revision int64
}

// SetCandidate writes the selected candidate to the failover request. A non-empty Leader is written too, which turns a
// manual failover into a switchover.
type SetCandidate struct {
	Leader, Candidate string
	Revision          int64
}

// Over returns f with the action applied.
func (a SetCandidate) Over(f FailoverRequest) FailoverRequest {
	f.Leader, f.Candidate = cmp.Or(a.Leader, f.Leader), a.Candidate
	return f
}

// ClearFailover empties the failover request.
type ClearFailover struct {
	Revision int64
	Why      string
}

// CompareHistory checks whether the local data can stream from the leader.
type CompareHistory struct{ Leader string }

// Rewind stops the server if necessary and runs pg_rewind against the leader.
type Rewind struct{ Source, ConnURL string }

// Clone fills the data directory using pg_basebackup or a user-defined command. Existing data is preserved first.
type Clone struct {
	// Source is empty if there is no leader and the data is restored from a backup.
	Source, ConnURL string
	// Upstream and UpstreamConnURL identify the server that the clone follows. If empty, it follows Source.
	Upstream, UpstreamConnURL string
	// Partial is true if the directory contains only an unfinished clone by pgha, which can be discarded.
	Partial bool
}

// RestartServer restarts the server in its current role.
type RestartServer struct{ Command uint64 }

// RefuseCommand rejects an operator's command.
type RefuseCommand struct {
	Command uint64
	Why     string
}

// CancelJob cancels the running job.
type CancelJob struct{ Why string }

// ApplyConfig writes the configuration files and reloads.
type ApplyConfig struct{}

// SetSlots creates, advances and drops replication slots.
type SetSlots struct{ pgstate.SlotChanges }

// ReleaseSlots removes the WAL that slots retain, even if they are in use. Physical slots are created again.
type ReleaseSlots struct{ Slots []pgstate.Slot }

// AddLogicalSlots creates logical slots, which blocks until all running transactions have ended.
type AddLogicalSlots struct{ Slots []pgstate.WantedSlot }

// WriteStatus publishes the leader's position, and how far its standbys have confirmed it.
type WriteStatus struct {
	Optime    pgstate.LSN
	Confirmed Confirmed
}

// WriteHistory publishes the timeline history.
type WriteHistory struct{}

// WriteFailsafe publishes the members that a failsafe round must contact.
type WriteFailsafe struct{ Members []FailsafeMember }

// RestoreConfig writes the cached dynamic configuration back to a store that has lost it.
type RestoreConfig struct{}

// CheckpointNow runs CHECKPOINT in the background after a promotion, so that pg_rewind can use this server as its
// source.
type CheckpointNow struct{}

func (ClaimBootstrap) name() string    { return "claim bootstrap" }
func (Bootstrap) name() string         { return "bootstrap" }
func (WriteInitialize) name() string   { return "write initialize" }
func (ProbePeers) name() string        { return "probe peers" }
func (CheckLease) name() string        { return "check lease" }
func (AcquireLeader) name() string     { return "acquire leader" }
func (RestoreLeaderKey) name() string  { return "restore leader key" }
func (AdoptHandOver) name() string     { return "adopt handover" }
func (QuorumFailover) name() string    { return "quorum failover" }
func (a SetSync) name() string         { return "set synchronous standbys " + a.Setting.String() }
func (WriteSync) name() string         { return "write sync" }
func (DeleteSync) name() string        { return "delete sync" }
func (FreezeServer) name() string      { return "freeze" }
func (CastVote) name() string          { return "cast vote" }
func (WithdrawVote) name() string      { return "withdraw vote" }
func (Thaw) name() string              { return "thaw" }
func (RequestPromises) name() string   { return "request promises" }
func (Promote) name() string           { return "promote" }
func (StartPrimary) name() string      { return "start primary" }
func (a StartStandby) name() string    { return "start standby following " + orNone(a.Upstream) }
func (a Follow) name() string          { return "follow " + orNone(a.Upstream) }
func (Demote) name() string            { return "demote" }
func (StopServer) name() string        { return "stop server" }
func (ReleaseLeader) name() string     { return "release leader" }
func (Resign) name() string            { return "resign" }
func (ForgetLeader) name() string      { return "forget leader" }
func (a HandOver) name() string        { return "hand over to " + a.Candidate }
func (a StepDown) name() string        { return "step down for " + orNone(a.To.Name) }
func (StayPrimary) name() string       { return "remove standby_cluster from the configuration" }
func (OfferLease) name() string        { return "offer lease" }
func (WithdrawOffer) name() string     { return "withdraw offer" }
func (DeleteUnleasedKey) name() string { return "delete leader key without lease" }

func (ReleaseAbandonedKey) name() string { return "release abandoned leader key" }

func (a SetCandidate) name() string   { return "set candidate " + a.Candidate }
func (ClearFailover) name() string    { return "clear failover request" }
func (a CompareHistory) name() string { return "compare history with " + a.Leader }
func (a Rewind) name() string         { return "rewind to " + a.Source }
func (a Clone) name() string          { return "clone from " + a.Source }
func (RestartServer) name() string    { return "restart server" }
func (RefuseCommand) name() string    { return "refuse command" }
func (CancelJob) name() string        { return "cancel job" }
func (ApplyConfig) name() string      { return "apply configuration" }
func (a SetSlots) name() string       { return "slots: " + a.SlotChanges.String() }
func (ReleaseSlots) name() string     { return "release retained WAL" }
func (AddLogicalSlots) name() string  { return "create logical slots" }
func (WriteStatus) name() string      { return "write status" }
func (WriteHistory) name() string     { return "write history" }
func (WriteFailsafe) name() string    { return "write failsafe" }
func (RestoreConfig) name() string    { return "restore configuration" }
func (CheckpointNow) name() string    { return "checkpoint" }

// ActionName returns the type name of an action. The set of names is closed and suitable as a metric label.
func ActionName(a Action) string {
	return strings.TrimPrefix(fmt.Sprintf("%T", a), "election.")
}

// IsJob reports whether the action is long-running and occupies the single job slot.
func IsJob(a Action) bool {
	switch a.(type) {
	case Bootstrap, Promote, StartPrimary, StartStandby, Demote, StopServer, HandOver, StepDown, CompareHistory, Rewind,
		Clone, RestartServer, RestoreToTarget, EndRestore, ConvertData, CommitUpgrade, EndUpgrade, ReuseData:
		return true
	default:
		return false
	}
}

// NextDecision returns how long the decision loop may wait for an event, up to limit. The wait ends when the plan
// requests it, when the leader lease enters its margin, when failsafe promises are due because the store is
// unresponsive, or when a disconnected standby that may be blocking commits can be removed from the synchronous set.
func NextDecision(v *View, p *Plan, limit time.Duration) time.Duration {
	if p.Wake > 0 {
		limit = min(limit, p.Wake)
	}
	if left := v.LeaderLease.DemoteAt(v.Policy.Margin) - v.Now; v.LeaderLease.Held() && left > 0 {
		limit = min(limit, left+time.Millisecond)
	}
	if v.LeaderLease.Held() && v.Policy.FailsafeMode {
		limit = min(limit, max(v.promisesDue()-v.Now, roundPollInterval(v.LeaderLease.TTL)))
	}
	for _, name := range v.Local.Sync.Setting.Names {
		if _, streams := walsender(v, name); !streams && v.primary() && v.syncGraceLeft(name) > 0 {
			limit = min(limit, v.syncGraceLeft(name))
		}
	}
	return max(limit, 2*time.Millisecond)
}

func orNone(s string) string {
	if s == "" {
		return "no upstream"
	}
	return s
}

// JobKind identifies a long-running local operation. At most one job runs at a time.
type JobKind string

// Job kinds.
const (
	JobNone      JobKind = ""
	JobBootstrap JobKind = "bootstrap"
	JobClone     JobKind = "clone"
	JobRewind    JobKind = "rewind"
	JobCompare   JobKind = "compare"
	JobStart     JobKind = "start"
	JobPromote   JobKind = "promote"
	JobDemote    JobKind = "demote"
	JobStop      JobKind = "stop"
	JobRestart   JobKind = "restart"
	JobHandOver  JobKind = "hand-over"
)

// Job is the running job, if any.
type Job struct {
	Kind  JobKind
	Since Instant
	// Peer is the source of the job's data or the target of its handover. Leader is the leader at the job's start.
	Peer, Leader string
	// Detail describes the job's progress, and Step what it is waiting for. They are for display only.
	Detail, Step string
	// Writable is true if the job starts or promotes a server that may become writable.
	Writable   bool
	Cancelling bool
	// For is the revision of the leader key that the job applies to.
	For int64
}

// FailureClass classifies failures by their possible remedy. Only ClassData indicates a bad data directory; no other
// class may lead to its removal.
type FailureClass string

// Failure classes.
const (
	ClassNone     FailureClass = ""
	ClassData     FailureClass = "data"    // the directory is unusable: corrupt, or history or WAL is missing
	ClassEnv      FailureClass = "env"     // port, disk, permission, missing binary, bad setting
	ClassPeer     FailureClass = "peer"    // the other server is unreachable, busy or not ready
	ClassRefused  FailureClass = "refused" // a login, privilege or option is missing; retrying does not help
	ClassStore    FailureClass = "store"   // the store did not respond; implies nothing about the data
	ClassCanceled FailureClass = "canceled"
	ClassOther    FailureClass = "other"
	// ClassUnconfirmed is a failed start whose cause may be the data. Clients could write to its log, so only a start
	// that admits none can result in ClassData.
	ClassUnconfirmed FailureClass = "unconfirmed"
)

// JobResult is the last result of one kind of job.
type JobResult struct {
	Kind     JobKind
	At       Instant
	Err      string // empty on success
	Class    FailureClass
	Failures int // consecutive failures
	// Unreached counts those failures in which another server or the store was unavailable.
	Unreached int
	// For is the revision of the leader key that the job applied to.
	For int64
}

// unreached reports whether the job failed because another server or the store was unavailable.
func (r JobResult) unreached() bool { return r.Class == ClassPeer || r.Class == ClassStore }

// attempts returns the number of consecutive failures that may have been caused by the operation or by the data. Only
// they may count toward giving up data.
func (r JobResult) attempts() int { return r.Failures - r.Unreached }

// Result returns the last result of the given kind of job.
func (v *View) Result(kind JobKind) JobResult { return v.Results.Of(kind) }

// Results holds the last result of each kind of job, sorted by kind. It is immutable; updates return a new slice.
type Results []JobResult

// Of returns the last result of the given kind of job. Only its Kind is set if there is none.
func (rs Results) Of(kind JobKind) JobResult {
	for _, r := range rs {
		if r.Kind == kind {
			return r
		}
	}
	return JobResult{Kind: kind}
}

// failed reports whether a job of the given kind failed at or after since. Cancellation does not count.
func (rs Results) failed(kind JobKind, since Instant) bool {
	r := rs.Of(kind)
	return r.Err != "" && r.Class != ClassCanceled && r.At >= since
}

// With returns rs with r recorded.
func (rs Results) With(r JobResult) Results {
	i, found := slices.BinarySearchFunc(rs, r.Kind,
		func(o JobResult, kind JobKind) int { return cmp.Compare(o.Kind, kind) })
	if r.Err != "" && found {
		r.Failures, r.Unreached = rs[i].Failures, rs[i].Unreached
	}
	if r.Err != "" && r.unreached() {
		r.Unreached++
	}
	if r.Err != "" && (r.Class != ClassCanceled || !found) {
		r.Failures++
	}
	next := slices.Clone(rs)
	if found {
		next[i] = r
		return next
	}
	return slices.Insert(next, i, r)
}

// Without returns rs without the results of the given kinds, which become obsolete after a clone, for example.
func (rs Results) Without(kinds ...JobKind) Results {
	return slices.DeleteFunc(slices.Clone(rs), func(r JobResult) bool { return slices.Contains(kinds, r.Kind) })
}

// JobFor returns the job that executes act, or the zero Job if act is not long-running.
func JobFor(v *View, act Action) Job {
	job := Job{For: v.Store.Cluster.Leader.ModRevision, Leader: v.Store.Cluster.Leader.Name}
	switch act := act.(type) {
	case Bootstrap:
		job.Kind, job.Detail = JobBootstrap, cmp.Or(act.From.Name, "initdb")
	case StartStandby:
		job.Kind = JobStart
	case StartPrimary:
		job.Kind, job.Writable = JobStart, true
	case Promote:
		job.Kind = JobPromote
		job.Writable = true
		job.For = v.LeaderLease.Revision
	case Demote:
		job.Kind, job.Detail = JobDemote, act.Why
	case StopServer:
		job.Kind = JobStop
	case HandOver:
		job.Kind = JobHandOver
		job.Peer = act.Candidate
		job.For = v.Store.Cluster.Failover.ModRevision
	case StepDown:
		job.Kind = JobHandOver
		job.Peer = act.To.Name
		job.For = v.Store.Cluster.ConfigRev
	case CompareHistory:
		job.Kind, job.Peer = JobCompare, act.Leader
	case Rewind:
		job.Kind, job.Peer = JobRewind, act.Source
	case Clone:
		job.Kind, job.Peer = JobClone, act.Source
	case RestoreToTarget:
		job.Kind, job.For = JobRestore, v.Store.Cluster.Restore.ID
	case EndRestore:
		job.Kind = JobEndRestore
	case ConvertData:
		job.Kind, job.For = JobUpgrade, v.Store.Cluster.Upgrade.ID
	case CommitUpgrade:
		job.Kind = JobCommitUpgrade
	case ReuseData:
		job.Kind = JobReuse
		job.Peer = act.Source
		job.For = v.Store.Cluster.Upgrade.ID
	case EndUpgrade:
		job.Kind = JobEndUpgrade
	case RestartServer:
		job.Kind, job.Writable = JobRestart, v.Local.Role == pgstate.RolePrimary
	default:
		return Job{}
	}
	job.Detail = cmp.Or(job.Detail, job.Peer)
	return job
}

// jobRuns reports whether a job is running and has not been canceled.
func (v *View) jobRuns() bool { return v.Job.Kind != JobNone && !v.Job.Cancelling }

func cancelledByStop(k JobKind) bool {
	return slices.Contains([]JobKind{JobClone, JobRewind, JobCompare, JobBootstrap, JobRestore, JobUpgrade, JobReuse},
		k)
}

// cloneSourceReplaced reports whether a clone is running, and a member other than its source has become the leader.
func cloneSourceReplaced(v *View) bool {
	c, job := &v.Store.Cluster, &v.Job
	cloning := job.Kind == JobClone && v.jobRuns() && job.For != 0 && job.Peer != ""
	newLeader := c.Leader.Present && c.Revision > job.For && c.Leader.Name != job.Leader
	return cloning && newLeader && c.Leader.Name != job.Peer
}
