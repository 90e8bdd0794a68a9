package damage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// retryInterval follows a failed check or switchover, because each attempt reads a whole standby.
	retryInterval  = 5 * time.Minute
	switchoverWait = 2 * time.Minute

	requester = "pgha (damaged data)"
	source    = "handover"
)

// handover requests an ordinary switchover, which the leader's rules validate, so it loses no commits. The primary
// role cannot move back and forth, because a damaged member is never a candidate.
type handover struct {
	admin *admin.Client
	// failed has the last failed attempt for each standby.
	failed map[string]failure
}

type failure struct {
	at     time.Time
	reason string
}

func (h *handover) run(ctx context.Context, env feature.Env) error {
	h.failed = map[string]failure{}
	due := func() bool { return env.Member.State().Writable && env.Postgres.Data.Damage().Evidence != "" }
	for range env.Every(ctx, feature.TickInterval, due) {
		reason := ""
		if due() && env.Member.LeaderFor() > 0 {
			reason = h.try(ctx, env)
		}
		if reason == "" {
			env.Problems.Clear(source)
			continue
		}
		env.Problems.Set(source, Codes().New(HandoverBlocked, "this damaged member stays the primary: %s", reason).
			WithRemedy("run pghactl switchover --candidate NAME; if data checksums are on, first find a sound "+
				"standby with pghactl check-pages"))
	}
	return nil
}

// try checks one standby and hands over to it. It returns the reason why that is impossible, or "".
func (h *handover) try(ctx context.Context, env feature.Env) (reason string) {
	if env.Postgres.Data.Damage().HandedOver {
		return "it has already begun a handover once"
	}
	state, err := h.admin.Load(ctx)
	if err != nil {
		return "the consensus store is unavailable"
	}
	standbys, reason := candidates(state)
	for _, m := range standbys {
		if last := h.failed[m.Name]; time.Since(last.at) < retryInterval {
			reason = cmp.Or(reason, last.reason)
			continue
		}
		check, err := h.admin.StartOperation(ctx, m, Kind, nil)
		if err != nil { // for example, an operator's check is running
			reason = cmp.Or(reason, err.Error())
			continue
		}
		env.Problems.Clear(source)
		env.Log.Warn("the primary has damaged pages; checking a standby before a switchover",
			zap.String("candidate", m.Name), zap.Uint64("operation", check.ID))
		if _, err = h.admin.WaitOperation(ctx, check.ID, func(feature.Record) {}); err == nil {
			err = h.switchOver(ctx, env, m)
		}
		if err != nil {
			h.failed[m.Name] = failure{time.Now(), err.Error()}
			return err.Error()
		}
		return ""
	}
	return reason
}

// switchOver hands over to a standby that has passed the check, unless the situation has changed during the check.
func (h *handover) switchOver(ctx context.Context, env feature.Env, checked cluster.Member) error {
	state, err := h.admin.Load(ctx)
	if err != nil {
		return err
	}
	self, data := env.Member.State().Name, env.Postgres.Data
	standbys, _ := candidates(state)
	same := func(m cluster.Member) bool { return m.Name == checked.Name && m.DataID == checked.DataID }
	if state.Leader.Name != self || data.Damage().Evidence == "" || !slices.ContainsFunc(standbys, same) {
		return nil
	}
	before, _ := data.ReadPIDFile() // without it, a failure counts as a demotion
	h.setHandedOver(env, true)
	move := cluster.Move{Leader: self, Candidate: checked.Name, Requester: requester}
	if _, err := h.admin.Switchover(ctx, state, move, switchoverWait); err != nil {
		if h.wasRefused(ctx, env, state.Leader, before.PID) {
			h.setHandedOver(env, false)
		}
		return fmt.Errorf("the switchover to %s did not succeed: %w", checked.Name, err)
	}
	return nil
}

// wasRefused reports whether the request has ended before the demotion: the leader key and the postmaster are the same.
// Any other failure may have interrupted the clients, so it is not repeated.
func (h *handover) wasRefused(ctx context.Context, env feature.Env, leader election.Leader, postmaster int) bool {
	now, err := h.admin.Load(ctx)
	if err != nil || now.Leader.ModRevision != leader.ModRevision || !now.Failover.IsZero() {
		return false
	}
	running, err := env.Postgres.Data.ReadPIDFile()
	return err == nil && running.PID == postmaster && env.Member.State().Writable
}

// setHandedOver only logs a failure, because a failing disk is a reason to hand over.
func (h *handover) setHandedOver(env feature.Env, done bool) {
	if err := env.Postgres.Data.SetHandedOver(done); err != nil {
		env.Log.Warn("could not record the handover of a damaged primary", zap.Error(err))
	}
}

// candidates returns the standbys that could take over, least degraded first, or else the reason why none can.
func candidates(state *cluster.State) (standbys []cluster.Member, reason string) {
	switch {
	case state.Config.Pause:
		return nil, "the cluster is in maintenance mode"
	case !state.Failover.IsZero() && state.Failover.ScheduledAt.IsZero():
		return nil, "another switchover is in progress"
	}
	standbys = slices.DeleteFunc(state.Eligible(cluster.Move{}), func(m cluster.Member) bool {
		streams := m.State == election.StateRunning && m.ReplicationState == "streaming"
		return !streams || !m.IsPgha() || m.Damaged() || m.RefusesSessions
	})
	if len(standbys) == 0 {
		return nil, "no eligible standby without damage is streaming"
	}
	slices.SortStableFunc(standbys, func(a, b cluster.Member) int {
		return cmp.Or(cmp.Compare(len(a.Degraded), len(b.Degraded)),
			cmp.Compare(b.Member.Tags.FailoverPriority, a.Member.Tags.FailoverPriority))
	})
	return standbys, ""
}
