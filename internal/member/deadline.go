package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
)

// fencerDeadline keeps the fencer's token in agreement with the leader lease.
type fencerDeadline struct {
	*shared

	// arming is held while the fencer is armed or renewed, so that concurrent callers do not replace each other's arm.
	arming   Lock
	extended func() // see Options
}

// armWon arms the fencer with a new leader lease, unless a concurrent step already has.
func (fd *fencerDeadline) armWon(ctx context.Context, leadership election.LeaderLease) error {
	fd.arming.Lock()
	defer fd.arming.Unlock()
	if f := fd.Fencer.View(); fd.facts.FencerHolds(f) && f.Revision == leadership.Revision {
		return nil
	}
	// The leader lease exists even if the caller's context has ended. The request has its own timeout.
	armed, err := fd.Fencer.arm(context.WithoutCancel(ctx), fd.token(leadership))
	if err != nil {
		return fmt.Errorf("could not arm the fencer: %w", err)
	}
	fd.facts.ArmedFor(leadership.Revision, armed)
	return nil
}

// ensureArmed arms the fencer with the current leader lease unless it already holds it.
func (fd *fencerDeadline) ensureArmed(ctx context.Context) (armed uint64, err error) {
	fd.arming.Lock()
	defer fd.arming.Unlock()
	ready, err := fd.facts.Ready(fd.Fencer.View())
	leadership, armed := fd.facts.Leadership, fd.facts.Armed
	switch {
	case err != nil:
		return 0, err
	case ready:
		return armed, fd.Fencer.mayLead(ctx)
	}
	armed, err = fd.Fencer.arm(ctx, fd.token(leadership))
	if err != nil {
		return 0, fmt.Errorf("could not arm the fencer: %w", err)
	}
	fd.facts.Armed = armed
	if fd.facts.ReleasePending(leadership.Revision) { // a concurrent release may not have seen this arm
		return 0, errors.Join(errors.New("the leader key is being released"), fd.Fencer.disarm(ctx, armed))
	}
	return armed, fd.Fencer.mayLead(ctx)
}

// extend passes the new deadline to the fencer. A renewal counts, for the leader lease and for /primary, only after the
// fencer has acknowledged it (hazard 11 in docs/development/proofs.md). If the fencer is stalled or dead, the leader lease
// therefore runs out even though the store renews it.
func (fd *fencerDeadline) extend(ctx context.Context, leadership election.LeaderLease) bool {
	fd.arming.Lock()
	defer fd.arming.Unlock()
	ctx, cancel := fd.rt.WithTimeout(ctx, lease.FencerTimeout(leadership))
	defer cancel()
	switch fd.facts.Extend(leadership, fd.Fencer.View(), fd.facts.Policy.Pause) {
	case lease.Refused:
		return false
	case lease.Nothing:
		if !fd.Fencer.responsive(ctx) {
			return false
		}
	case lease.ArmAgain:
		arm, err := fd.Fencer.arm(ctx, fd.token(leadership))
		if err != nil {
			fd.log.Error("could not re-arm the fencer while the cluster is paused", zap.Error(err))
			return false
		}
		kept := fd.facts.Keeps(leadership.Revision)
		fd.facts.Armed = arm
		if !kept {
			fd.disarmExpired(ctx, arm) // a concurrent release may not have seen this arm
			return false
		}
	case lease.Renew:
		until := leadership.FenceAt(fd.facts.MarginOf(leadership))
		err := fd.Fencer.renew(ctx, fd.facts.Armed, leadership.Lease, leadership.Revision, until)
		if err != nil {
			fd.notRenewed(ctx, err)
			return false
		}
	}
	fd.facts.Prolong(leadership)
	if fd.extended != nil {
		fd.extended()
	}
	return true
}

// notRenewed diagnoses a fencer that did not accept a deadline. The caller must hold arming.
func (fd *fencerDeadline) notRenewed(ctx context.Context, err error) {
	// A concurrent release may have disarmed the fencer.
	released := fd.facts.Armed == 0 || fd.facts.ReleasePending(fd.facts.Leadership.Revision)
	if !released || !errors.Is(err, fencer.ErrArmMismatch) {
		// The entry follows the query, because writing it to a stalled disk would use up the query's timeout.
		defer fd.log.Error("could not extend the fencer's deadline: PostgreSQL will be stopped if this continues",
			zap.Error(err))
	}
	ctx, cancel := fd.rt.WithTimeout(context.WithoutCancel(ctx), minFencerTimeout)
	defer cancel()
	switch {
	case errors.Is(err, context.DeadlineExceeded): // a stalled disk blocks a renewal but not a state query
		if fd.Fencer.refresh(ctx) != nil {
			fd.Fencer.unresponsive(err)
		}
	case errors.Is(err, fencer.ErrArmMismatch):
		_ = fd.Fencer.refresh(ctx)
		fd.facts.FindArmed(fd.Fencer.View())
	}
}

// token returns the fencer token for a leader lease.
func (fd *fencerDeadline) token(leadership election.LeaderLease) fencer.Token {
	t := fencer.Token{
		Lease:          int64(leadership.Lease),
		LeaderRevision: leadership.Revision,
		Until:          leadership.FenceAt(fd.facts.MarginOf(leadership)),
		ServeFrom:      fd.facts.sync.ServeFrom,
	}
	if fd.Fencer.Watchdog != nil {
		t.Watchdog = fd.Fencer.Watchdog(leadership.TTL)
	}
	return t
}

// shorten moves the fencer's deadline earlier before the key is attached to a shorter lease.
func (fd *fencerDeadline) shorten(ctx context.Context, leadership election.LeaderLease, l lease.Lease) error {
	next := fd.token(election.LeaderLease{
		Revision: leadership.Revision, Lease: leadership.Lease, Sent: l.Sent, TTL: l.TTL,
	})
	fd.arming.Lock()
	defer fd.arming.Unlock()
	if due, err := fd.facts.Shorten(fd.Fencer.View(), next.Until); err != nil || !due {
		return err
	}
	armed, err := fd.Fencer.arm(ctx, next)
	if err != nil {
		return fmt.Errorf("could not move the fencer's deadline earlier: %w", err)
	}
	fd.facts.Armed = armed
	return nil
}

// refreshToken updates the fencer's token within the same arm, so that a restarted agent finds the lease that the key
// is actually attached to.
func (fd *fencerDeadline) refreshToken(ctx context.Context) {
	fd.arming.Lock()
	defer fd.arming.Unlock()
	leadership, armed := fd.facts.Leadership, fd.facts.Armed
	if !leadership.Held() || armed == 0 {
		return
	}
	token := fd.token(leadership)
	token.Arm = armed
	if _, err := fd.Fencer.arm(ctx, token); err != nil {
		fd.log.Error("could not update the lease in the fencer's token", zap.Error(err))
	}
}

// disarmExpired disarms the fencer after the leader lease has ended, because its deadline would kill the standby that
// is started next. If the server may be writable, the deadline stays until the server is down.
func (fd *fencerDeadline) disarmExpired(ctx context.Context, armed uint64) {
	if err := fd.Fencer.disarm(ctx, armed); err != nil {
		fd.log.Info("fencer stays armed until PostgreSQL has stopped", zap.Error(err))
		return
	}
	fd.facts.Disarmed(armed)
}

// drop forgets the leader lease. The server must be down or in recovery, which the fencer verifies.
func (fd *fencerDeadline) drop(ctx context.Context) {
	// In a pause the server keeps running, and holdPaused prevents fencing.
	armed := fd.facts.Drop(fd.facts.Policy.Pause && !fd.Fencer.IsDown())
	if err := fd.Fencer.disarm(ctx, armed); err != nil {
		fd.log.Warn("could not disarm the fencer", zap.Error(err))
	}
}

// Detach prepares for the agent to exit while the server of a paused cluster keeps running (row H-180). It removes the
// fencer's deadline, which would not be renewed. The fencer keeps the token for the next agent process.
func (m *Member) Detach(ctx context.Context) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.Fencer.IsDown() {
		return
	}
	ctx, cancel := m.rt.WithTimeout(ctx, 2*FencerTimeout)
	defer cancel()
	armed := m.facts.Armed
	err := m.Fencer.setPolicy(ctx, fencer.PolicyObserve)
	if err == nil {
		err = m.Fencer.disarm(ctx, armed)
	}
	if err != nil {
		m.log.Warn("could not remove the fencer's deadline while paused: the fencer will kill PostgreSQL unless the "+
			"agent is started again", zap.Error(err))
		return
	}
	m.log.Warn("cluster is paused: PostgreSQL keeps running without an agent or fencing; start the agent before " +
		"resuming")
}
