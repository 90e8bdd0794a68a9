package member

import (
	"bytes"
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// storeView records what requests reveal about the consensus store.
type storeView struct {
	*shared

	config []byte // the dynamic configuration in the store
	// refuted is the revision of a leader key that a read has shown to belong to another member, at refutedAt. A later
	// proof overrides it, because revisions repeat after a rollback of the store.
	refuted   int64
	refutedAt election.Instant
}

// storeResponded records a successful response of the store.
func (sv *storeView) storeResponded() {
	sv.facts.Known.FreshAt = sv.rt.Now()
	sv.clearStoreError()
}

// clearStoreError ends an outage of the store, if there is one.
func (sv *storeView) clearStoreError() {
	if sv.facts.storeErr != "" {
		sv.facts.storeErr = ""
		sv.facts.Known.FailingAt = sv.rt.Now()
	}
}

// storeFailed records a failed request to the store, and logs it unless the error is unchanged.
func (sv *storeView) storeFailed(err error) {
	if sv.facts.storeErr != err.Error() {
		sv.facts.storeErr = err.Error()
		sv.log.Warn("consensus store request failed", zap.Error(err))
	}
}

// Stored describes the effect of a new snapshot of the store.
type Stored struct {
	// Before is the previous snapshot. Back is set when the store was rolled back.
	Before election.Cluster
	Back   bool
	// Settings is set when a changed dynamic configuration must take effect.
	Settings bool
}

// takeConfig reports whether the dynamic configuration must be read. After a rollback of the store, revision numbers
// repeat, possibly before this member notices, so the content is compared as well. The leader then writes back the
// configuration that was in effect, and the other members use the stored one until it has.
func (sv *storeView) takeConfig(config []byte, before *election.Cluster, back, leads bool) bool {
	k, c := &sv.facts.Known, &sv.facts.Known.Cluster
	another := !bytes.Equal(sv.config, config)
	if back {
		bothConfigured := len(config) > 0 && len(sv.config) > 0
		k.OldConfig = leads && another && bothConfigured
	}
	sv.config = config
	old := k.OldConfig
	noNewLeader := c.Leader.Name == sv.name || c.Leader.ModRevision <= k.Rollback.Revision
	k.OldConfig = old && c.ConfigRev <= k.Rollback.Revision && noNewLeader
	storeChanged := old || back || another
	if k.OldConfig || !storeChanged && c.ConfigRev == before.ConfigRev {
		return false
	}
	sv.facts.InvalidateConfig()
	return true
}

// contradicted records a read of the leader key, which may be newer than the watch. It ends the leader lease that the
// read was made for, but not one acquired since.
func (sv *storeView) contradicted(p dcs.Proof, revision int64) {
	sv.Wake()
	now := sv.rt.Now()
	if !sv.facts.Known.ApplyLeaderRead(dcs.ProvenLeader(p), p.Revision, now) {
		return
	}
	leadership := sv.facts.Leader()
	// A key that was only deleted is restored while failsafe promises hold.
	if p.Present || leadership.Revision != revision ||
		now >= leadership.Promised+leadership.TTL-2*sv.facts.MarginOf(leadership) {
		sv.refuted = revision
		sv.refutedAt = now
	}
}

// checkLease queries whether the lease of the deleted leader key has ended.
func (sv *storeView) checkLease(ctx context.Context, id election.LeaseID) error {
	gone, err := sv.store.LeaseGone(ctx, id)
	if err != nil {
		return err
	}
	sv.facts.Known.ApplyLeaseStatus(id, gone)
	if !gone {
		sv.rt.Sleep(ctx, retryPause)
	}
	return nil
}

// whileSameLeader returns a context that ends after the timeout, when the leader key differs from the one in v, or when
// the agent is stopping.
func (sv *storeView) whileSameLeader(
	ctx context.Context, v *election.View, timeout time.Duration,
) (context.Context, context.CancelFunc) {
	const every = 200 * time.Millisecond
	then := v.Store.Cluster.Leader.ModRevision
	ctx, cancel := sv.rt.WithTimeout(ctx, timeout)
	done := sv.rt.Go(func(observe context.Context) {
		for ended := false; !ended && sv.rt.Sleep(observe, every); {
			ended = sv.facts.stopping || sv.facts.Known.Cluster.Leader.ModRevision != then
			if ended {
				cancel()
			}
		}
	})
	return ctx, func() {
		done()
		cancel()
	}
}

// logLeaderLoss logs the warning failure, or the informational message planned if the leader has shut down cleanly.
func (sv *storeView) logLeaderLoss(leaderRevision int64, failure, planned string, fields ...zap.Field) {
	if sv.facts.Known.Cluster.ShutDownCleanly(leaderRevision) {
		sv.log.Info(planned, fields...)
	} else {
		sv.log.Warn(failure, fields...)
	}
}
