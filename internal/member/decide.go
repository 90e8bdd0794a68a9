package member

import (
	"cmp"
	"context"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Hooks lets the agent run background work around each decision. That work never changes which server may write.
type Hooks interface {
	// Decided is called when a plan has been made, before it is executed.
	Decided(v *election.View, p *election.Plan)
	// AfterActions is called when all actions of the plan have been started. An error stops the member. soon is the
	// longest time until the next call, or zero for no preference.
	AfterActions(ctx context.Context, v *election.View, p *election.Plan) (soon time.Duration, err error)
}

// defaultLoopWait applies when loop_wait is not configured.
const defaultLoopWait = 3 * time.Second

// Decide runs the decision loop. It decides and acts after each Wake and at least every loop_wait, until ctx ends or a
// hook returns an error.
func (m *Member) Decide(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for ctx.Err() == nil {
		v := m.now()
		p := m.hooks.decide(v)
		m.syncSet.admitStandbys(v)
		m.executor.execute(v, &p)
		m.reporter.Publish()
		m.publisher.publish(v)
		m.executor.runTasks(v)
		m.syncSet.preloadSync(v)
		soon, err := m.hooks.AfterActions(ctx, v, &p)
		if err != nil {
			return err
		}
		m.wakeup.Wait(ctx, m.untilNext(v, &p, soon))
	}
	return ctx.Err()
}

// untilNext returns how long the loop may sleep unless it is woken: until the next loop_wait tick, the time that the
// plan waits for, or a lease deadline.
func (m *Member) untilNext(v *election.View, p *election.Plan, soon time.Duration) time.Duration {
	heartbeat := cmp.Or(v.Policy.LoopWait, defaultLoopWait)
	wake := AlignWait(m.rt.Now(), heartbeat, heartbeat)
	if soon > 0 {
		wake = min(wake, soon)
	}
	if leadership := m.facts.Leader(); leadership.Held() {
		// a renewal since the decision postpones the lease deadlines
		later := *v
		later.Now = m.rt.Now()
		later.LeaderLease = leadership
		v = &later
	}
	return election.NextDecision(v, p, wake)
}
