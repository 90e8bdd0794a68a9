package member

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// PlannedStop describes a stop of a running server that no failure has caused.
type PlannedStop struct {
	// Job is JobHandOver, JobRestart, or JobStop when the agent is stopping.
	Job     election.JobKind
	Primary bool
	// Successor is the candidate of a handover.
	Successor string
	// Final is set for a shutdown after which no member is expected to take over.
	Final bool
	// Required is set if the hooks cannot refuse the stop.
	Required       bool
	WithoutPoolers bool
}

// StopHooks lets features act around a planned stop. Prepare and Hold must return when ctx ends, and must limit their
// own duration.
type StopHooks interface {
	// Prepare is called before the checkpoint, and Hold after it, right before the shutdown.
	Prepare(ctx context.Context, stop PlannedStop) error
	Hold(ctx context.Context, stop PlannedStop) error
	// End is called once after each Prepare, when the stop has succeeded, failed or been refused. It must not block.
	End(stop PlannedStop, err error)
}

// SetStopHooks installs the hooks. It must be called before the member runs.
func (m *Member) SetStopHooks(h StopHooks) { m.stopper.hooks = stopHooks{m.mu, h} }

// plannedStop runs the hooks for one stop. It is nil if no hooks are to run.
type plannedStop struct {
	PlannedStop
	sp    *stopper
	v     *election.View
	ended bool
}

// planStop returns nil if there are no hooks or the server does not serve clients.
func (sp *stopper) planStop(v *election.View, stop PlannedStop) *plannedStop {
	sessions := v.Local.Sessions.State
	noSessions := sessions == election.SessionsRefused || sessions == election.SessionsUnusable
	if sp.hooks.impl == nil || v.Local.Server != election.ServerRunning || noSessions {
		return nil
	}
	stop.Primary = v.Local.Role == pgstate.RolePrimary
	return &plannedStop{PlannedStop: stop, sp: sp, v: v}
}

func (sp *stopper) planHandOver(v *election.View, act election.HandOver) *plannedStop {
	request := v.Store.Cluster.Failover
	if !request.IsSwitchover() {
		return nil
	}
	return sp.planStop(v, PlannedStop{
		Job: election.JobHandOver, Successor: act.Candidate, Required: election.UnfitToLead(*v),
		WithoutPoolers: request.WithoutPoolers,
	})
}

func (sp *stopper) planShutdown(v *election.View, act election.StopServer) *plannedStop {
	if !v.Stopping || !act.Fast {
		return nil
	}
	return sp.planStop(v, PlannedStop{
		Job: election.JobStop, Final: !election.ExpectsSuccessor(v), Required: true,
	})
}

func (sp *stopper) planRestart(v *election.View, act election.RestartServer) *plannedStop {
	without := slices.ContainsFunc(v.Commands, func(c election.Command) bool {
		return c.ID == act.Command && c.WithoutPoolers
	})
	return sp.planStop(v, PlannedStop{Job: election.JobRestart, Required: act.Command == 0, WithoutPoolers: without})
}

// around runs the two stages of the hooks, with the checkpoint between them. An error refuses the stop.
func (p *plannedStop) around(ctx context.Context, checkpoint func(context.Context) error) error {
	if p == nil {
		return checkpoint(ctx)
	}
	if err := p.stage(ctx, p.sp.hooks.Prepare); err != nil {
		return err
	}
	if err := checkpoint(ctx); err != nil {
		return err
	}
	return p.stage(ctx, p.sp.hooks.Hold)
}

func (p *plannedStop) stage(ctx context.Context, call func(context.Context, PlannedStop) error) error {
	// No rule can start a job while this one runs, so a hook must yield to a failure.
	ctx, cancel := p.sp.until(ctx, func() bool { return p.sp.interrupted(p.v, p.Job) != nil })
	defer cancel()
	err := call(ctx, p.PlannedStop)
	why := p.sp.interrupted(p.v, p.Job)
	if why != nil && p.Job == election.JobRestart {
		return why // even if it is required: a failover may need this server now, and the rules can restart it later
	}
	if why != nil && (err == nil || ctx.Err() != nil) {
		err = why
	}
	if err != nil && p.Required {
		p.sp.log.Warn("could not prepare for the shutdown of PostgreSQL; continuing", zap.Error(err))
		return nil
	}
	return err
}

// interrupted returns the reason why a job that was decided on v must not delay its stop any longer, or nil.
func (sp *stopper) interrupted(v *election.View, job election.JobKind) error {
	now := sp.now()
	was, is := &v.Store.Cluster, &now.Store.Cluster
	switch {
	case sp.Fencer.IsDown():
		return errors.New("PostgreSQL has stopped")
	case is.Leader.ModRevision != was.Leader.ModRevision:
		return errors.New("the leader key has changed")
	case sp.leaseLost():
		return errLeaseLost
	case sp.heartbeats.unresponsiveLeader() != "":
		return fmt.Errorf("the leader %s is unresponsive", was.Leader.Name)
	case v.Stopping:
		return nil
	case now.Stopping:
		return errors.New("the agent is shutting down")
	case is.Failover.ModRevision != was.Failover.ModRevision && (job == election.JobHandOver || !is.Failover.IsZero()):
		return errors.New("the switchover or failover request has changed")
	}
	return nil
}

// end reports the outcome to the hooks. Only the first call counts.
func (p *plannedStop) end(err error) {
	if p != nil && !p.ended {
		p.ended = true
		p.sp.hooks.End(p.PlannedStop, err)
	}
}
