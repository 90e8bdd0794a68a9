package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
)

// Jobs are long-running actions. One job runs at a time, and its end wakes the decision loop.

// startJob starts a long action as the job.
func (m *Member) startJob(v *election.View, act election.Action) {
	var do func(context.Context) error
	switch act := act.(type) {
	case election.Bootstrap:
		do = func(ctx context.Context) error { return m.bootstrap(ctx, v, act) }
	case election.StartStandby:
		do = func(ctx context.Context) error {
			err := m.startStandby(ctx, v, Upstream{Name: act.Upstream, ConnURL: act.ConnURL})
			m.replyToRestart(v, err)
			return err
		}
	case election.StartPrimary:
		do = func(ctx context.Context) error { return m.startPrimary(ctx, v) }
	case election.Promote:
		do = func(ctx context.Context) error { return m.promote(ctx, v, act) }
	case election.Demote:
		do = func(ctx context.Context) error { return m.demote(ctx, v) }
	case election.StopServer:
		if act.Stalled && election.ReportsStall(v) {
			m.With(func() { m.Backoff = m.Backoff.With(v.Now, &m.Policy) })
		}
		do = func(ctx context.Context) error { return m.stopServer(ctx, v, act) }
	case election.HandOver:
		do = func(ctx context.Context) error { return m.handOver(ctx, v, act) }
	case election.StepDown:
		do = func(ctx context.Context) error { return m.stepDown(ctx, v, act) }
	case election.CompareHistory:
		do = func(ctx context.Context) error { return m.compare(ctx, v, act.Leader) }
	case election.Rewind:
		do = func(ctx context.Context) error { return m.rewind(ctx, v, act) }
	case election.Clone:
		do = func(ctx context.Context) error { return m.clone(ctx, v, act) }
	case election.RestoreToTarget:
		do = func(ctx context.Context) error { return m.restoreToTarget(ctx, v) }
	case election.EndRestore:
		do = func(ctx context.Context) error { return m.endRestore(ctx, v, act) }
	case election.ConvertData:
		do = func(ctx context.Context) error { return m.convertData(ctx, v) }
	case election.CommitUpgrade:
		do = func(ctx context.Context) error { return m.commitUpgrade(ctx, v) }
	case election.ReuseData:
		do = func(ctx context.Context) error { return m.reuseData(ctx, v, act) }
	case election.EndUpgrade:
		do = func(ctx context.Context) error { return m.endUpgrade(ctx, act) }
	case election.RestartServer:
		do = func(ctx context.Context) error { return m.restart(ctx, v, act) }
	default:
		m.log.Error("internal error: the plan contains an unknown job", zap.String("action", election.ActionText(act)))
		return
	}
	m.runJob(election.JobFor(v, act), do)
}

// runJob starts a job unless one is running. Its outcome is recorded in the facts.
func (m *Member) runJob(job election.Job, do func(context.Context) error) {
	m.Lock()
	defer m.Unlock()
	if m.Job.Kind != election.JobNone {
		return
	}
	job.Since = m.rt.Now()
	m.Job, m.lateStart = job, false
	before := m.Local.Role
	m.cancelJob = m.rt.Go(func(ctx context.Context) {
		m.reporter.JobStarts(job)
		err := do(ctx)
		if err != nil && ctx.Err() != nil && !errors.Is(err, context.Canceled) {
			err = fmt.Errorf("%w (%w)", context.Canceled, err)
		}
		m.endJob(context.WithoutCancel(ctx), job, before, err)
	})
}

func (m *Member) endJob(ctx context.Context, job election.Job, before election.Role, err error) {
	took := m.rt.Now() - job.Since
	m.reporter.JobEnds(job, before, took, err) // report first: the agent may exit as soon as the job counts as done
	res := election.JobResult{Kind: job.Kind, At: m.rt.Now(), For: job.For}
	if err != nil {
		class, pause := m.server.Classify(err)
		res.Err, res.Class = err.Error(), class
		res.At += pause // the backoff after a failure starts here
		m.reporter.Result(string(job.Kind) + ": " + err.Error())
		if took < minBackoff {
			m.rt.Sleep(ctx, minBackoff)
		}
	}
	m.With(func() {
		// a start with an unknown outcome is not a success yet
		if job.Kind != election.JobStart || !m.lateStart || err != nil {
			m.Results = m.Results.With(res)
		}
		m.Doing = ""
	})
	// Observe the server before the job counts as done, so that the next decision sees its effects.
	m.ObserveNow(ctx)
	m.With(func() { m.Job = election.Job{} })
	m.reporter.Publish()
	m.Wake()
}

// CancelJob cancels the running job. It does not wait for the job to end.
func (m *Member) CancelJob(why string) {
	var cancelJob context.CancelFunc
	var kind election.JobKind
	m.With(func() {
		if m.Job.Kind != election.JobNone && !m.Job.Cancelling {
			m.Job.Cancelling = true
			cancelJob, kind = m.cancelJob, m.Job.Kind
		}
	})
	if cancelJob != nil {
		cancelJob()
		m.log.Warn("job cancelled", zap.String("job", string(kind)), zap.String("why", why))
	}
}

// FinishCommand removes an operator's command and reports its outcome to the requester.
func (m *Member) FinishCommand(id uint64, outcome string) {
	m.With(func() {
		m.Commands = slices.DeleteFunc(slices.Clone(m.Commands), func(c election.Command) bool { return c.ID == id })
	})
	m.reporter.Reply(id, outcome)
}

// replyToRestart completes pending restart commands: starting a stopped server satisfies them.
func (m *Member) replyToRestart(v *election.View, err error) {
	outcome := ""
	if err != nil {
		outcome = err.Error()
	}
	for _, c := range v.Commands {
		if c.Kind == election.CommandRestart {
			m.FinishCommand(c.ID, outcome)
		}
	}
}

// ConfirmDestructive returns an error if the leader has changed since v, for example to this member. It is called right
// before data is overwritten, and reads the store directly because the watch may lag.
func (m *Member) ConfirmDestructive(ctx context.Context, v *election.View) error {
	if leadership, _ := m.LeaderLease(); leadership.Held() && !v.LeaderLease.Held() {
		return errors.New("refusing to overwrite data: this member now holds the leader key")
	}
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	p, err := m.store.Prove(ctx)
	if err != nil {
		return fmt.Errorf("refusing to overwrite data: could not determine the current leader: %w", err)
	}
	then := v.Store.Cluster.Leader.ModRevision
	var now election.Leader
	m.With(func() { now = m.Known.Cluster.Leader })
	sameInStore := p.Present && p.Leader.ModRevision == then
	sameInSnapshot := now.Present && now.ModRevision == then
	if !sameInStore || !sameInSnapshot {
		return errLeaderChanged
	}
	return nil
}

// errLeaderChanged does not indicate a problem with the data.
var errLeaderChanged = fmt.Errorf("did not overwrite data, because the leader has changed: %w", ErrStore)

// ErrStore marks failures that are caused by a change in the store, not by the server or its data.
var ErrStore = errors.New("the cluster state in the consensus store has changed")

// WhileSameLeader returns a context that ends after the timeout, when the leader key differs from the one in v, or when
// the agent is stopping.
func (m *Member) WhileSameLeader(ctx context.Context, v *election.View, timeout time.Duration) (context.Context, context.CancelFunc) {
	const every = 200 * time.Millisecond
	then := v.Store.Cluster.Leader.ModRevision
	ctx, cancel := m.rt.WithTimeout(ctx, timeout)
	done := m.rt.Go(func(observe context.Context) {
		for ended := false; !ended && m.rt.Sleep(observe, every); {
			m.With(func() { ended = m.Stopping || m.Known.Cluster.Leader.ModRevision != then })
			if ended {
				cancel()
			}
		}
	})
	return ctx, func() { done(); cancel() }
}

// compare compares the local timeline history with the leader's.
func (m *Member) compare(ctx context.Context, v *election.View, leader string) error {
	with, ok := v.Store.Cluster.Member(leader)
	if leader == election.RemoteCluster {
		with, ok = election.Member{Name: leader, ConnURL: v.Policy.Remote.ConnURL}, true
	}
	if !ok {
		return fmt.Errorf("could not compare timeline histories: %s is not a member", leader)
	}
	ctx, cancel := m.rt.WithTimeout(ctx, walEndTimeout+compareTimeout)
	defer cancel()
	started := m.rt.Now()
	found, err := m.server.Compare(ctx, v, with)
	if err != nil {
		return fmt.Errorf("could not compare the timeline history with %s: %w", leader, err)
	}
	if found.Verdict == election.DivergenceUnknown {
		return fmt.Errorf("could not compare the timeline history with %s: %s", leader, found.Why)
	}
	if leader == election.RemoteCluster {
		m.With(func() { m.Local.Remote = remoteResult(found, started, with.ConnURL) })
		return nil
	}
	m.takeComparison(v, found)
	return nil
}

// remoteResult converts a comparison with the remote cluster to the form that the rules use.
func remoteResult(found Comparison, at election.Instant, of string) election.RemoteComparison {
	a := election.RemoteComparison{At: at, Of: of, Behind: found.Lacks, Detail: found.Why}
	if found.Verdict != election.DivergenceNone {
		a.Diverged = found.Verdict == election.DivergenceOtherSystem || found.LostBytes > 0 && !found.NoCommits
	}
	if a.Behind > 0 {
		a.Detail = fmt.Sprintf("the remote cluster lacks %d bytes of WAL", a.Behind)
	}
	return a
}

// compareTimeout bounds one comparison, after the end of the local WAL has been found.
const compareTimeout = 30 * time.Second

func (m *Member) takeComparison(v *election.View, found Comparison) {
	m.With(func() {
		l := &m.Local
		l.Divergence, l.DivergenceFor, l.DivergedAt = found.Verdict, v.Store.Cluster.Leader.ModRevision, m.rt.Now()
		l.DivergenceDetail, l.LostBytes, l.IncompleteAt = found.Why, found.LostBytes, found.IncompleteAt
	})
}

// rewind runs pg_rewind against the leader. A partly rewound data directory is never started.
func (m *Member) rewind(ctx context.Context, v *election.View, act election.Rewind) error {
	if err := m.revertPrograms(ctx, v); err != nil {
		return err
	}
	if err := m.server.CanRewind(ctx, v, act); err != nil {
		return err
	}
	if err := m.stop(ctx, m.cleanStop()); err != nil {
		return fmt.Errorf("could not rewind: %w", err)
	}
	if err := m.prepareOverwrite(ctx, v); err != nil {
		return fmt.Errorf("could not rewind: %w", err)
	}
	if err := m.server.Rewind(ctx, v, act); err != nil {
		return fmt.Errorf("could not rewind: %w", err)
	}
	m.With(func() {
		m.Local.Divergence = election.DivergenceNone
		m.Results = m.Results.Without(election.JobStart, election.JobCompare)
	})
	return nil
}

// prepareOverwrite runs the steps between stopping the server and overwriting its data.
func (m *Member) prepareOverwrite(ctx context.Context, v *election.View) error {
	report := m.server.ArchiveLeft(ctx, v)
	if err := m.ConfirmDestructive(ctx, v); err != nil {
		return err
	}
	report()
	if err := m.voidVote(ctx, true); err != nil {
		return err
	}
	m.setJobState(election.StateCreating)
	return nil
}

// clone replaces the data directory with a base backup of the source and starts the server.
func (m *Member) clone(ctx context.Context, v *election.View, act election.Clone) (err error) {
	commandID := uint64(0) // the reinit command that this clone serves; a later command gets its own clone
	if i := slices.IndexFunc(v.Commands, func(c election.Command) bool { return c.Kind == election.CommandReinit }); i >= 0 {
		commandID = v.Commands[i].ID
	}
	defer func() {
		if commandID == 0 {
			return
		}
		outcome := ""
		if err != nil {
			outcome = err.Error()
			m.reporter.Happened("reinit.failed", "could not reinitialize the member: "+outcome)
		}
		m.FinishCommand(commandID, outcome)
	}()
	if err := m.usePrograms(ctx, v); err != nil {
		return err
	}
	if act.Source == "" {
		return m.restore(ctx, v, act)
	}
	if err := m.server.CanClone(ctx, v, act); err != nil {
		return err
	}
	if err := m.checkRemoteCaughtUp(ctx, v, act); err != nil {
		return err
	}
	m.reporter.Reply(commandID, "") // the command is accepted
	m.setJobState(election.StateCreating)
	if err := m.stop(ctx, m.unlessHung(ctx, v, m.cleanStop())); err != nil {
		return fmt.Errorf("could not clone: %w", err)
	}
	if err := m.prepareOverwrite(ctx, v); err != nil {
		return fmt.Errorf("could not clone: %w", err)
	}
	m.With(func() { m.Upstream = Upstream{} })
	if err := m.server.Clone(ctx, v, act); err != nil {
		return err
	}
	m.forgetReuse()
	m.With(func() {
		m.Local.Divergence, m.Local.DivergenceFor = election.DivergenceNone, v.Store.Cluster.Leader.ModRevision
		m.Results = m.Results.Without(election.JobStart, election.JobCompare, election.JobRewind)
	})
	up := Upstream{Name: act.Source, ConnURL: act.ConnURL}
	if act.Upstream != "" {
		up = Upstream{Name: act.Upstream, ConnURL: act.UpstreamConnURL}
	} else if act.ConnURL == "" { // a standby cluster that has only the remote cluster's archive
		up = Upstream{}
	}
	cloned := *v
	cloned.Local.IncompleteAt = 0 // that record was in the previous data
	return m.startStandby(ctx, &cloned, up)
}

// checkRemoteCaughtUp refuses to clone a remote cluster that is a standby and has yet to receive some of the local WAL.
// A failed comparison does not prevent the clone, because the local data may be damaged.
func (m *Member) checkRemoteCaughtUp(ctx context.Context, v *election.View, act election.Clone) error {
	if act.Source != election.RemoteCluster || act.ConnURL == "" {
		return nil
	}
	ctx, cancel := m.rt.WithTimeout(ctx, compareTimeout)
	defer cancel()
	found, err := m.server.Compare(ctx, v, election.Member{Name: act.Source, ConnURL: act.ConnURL})
	if err == nil && found.Lacks > 0 {
		return fmt.Errorf("the remote cluster lacks the last %d bytes of this member's WAL: "+
			"retry when it has caught up or has been promoted", found.Lacks)
	}
	return nil
}

// restore fills an empty data directory from a backup while there is no leader, and starts it as a standby without an
// upstream.
func (m *Member) restore(ctx context.Context, v *election.View, act election.Clone) error {
	if err := m.voidVote(ctx, true); err != nil {
		return fmt.Errorf("could not restore from a backup: %w", err)
	}
	m.setJobState(election.StateCreating)
	if err := m.server.Clone(ctx, v, act); err != nil {
		return err
	}
	m.With(func() { m.Results = m.Results.Without(election.JobStart) })
	return m.startStandby(ctx, v, Upstream{})
}
