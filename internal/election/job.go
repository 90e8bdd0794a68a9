package election

import (
	"cmp"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
	// For is the revision of the leader key that the job applied to.
	For int64
}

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
		r.Failures = rs[i].Failures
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
