package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Changes of the synchronous set. It has two parts: the server's synchronous_standby_names, and the sync key that
// defines the votes a quorum failover needs. No decision relies on either while a change to it is in flight.

const (
	// setSyncTimeout bounds one attempt to apply and prove a setting. An unproven setting is retried. Only an overloaded
	// server comes near this limit.
	setSyncTimeout = 15 * time.Second
	// syncLoadTimeout is how long a promotion waits for the server to load the synchronous standbys.
	syncLoadTimeout = 10 * time.Second
	// proofTimeout is how long a change of the sync key waits for a proof of ownership.
	proofTimeout = 500 * time.Millisecond
)

// SyncFacts is the state of synchronous replication that the server itself does not report.
type SyncFacts struct {
	// ServeFrom is the earliest time at which this member may pass the leader health check after a quorum failover. The
	// replaced leader has stopped passing it by then (hazard 12 in docs/concepts/safety.md).
	ServeFrom election.Instant
	// Level belongs to the leader epoch that this member last tried to begin.
	Level election.CaughtUp
	// changing is the setting being applied, or nil.
	changing *election.SyncSetting
	// endedAt is when the last change ended, successfully or not. An observation that began earlier may show the old
	// setting.
	endedAt election.Instant
	// copies lists the standbys of the last proven setting, with the data directory IDs that they had before the
	// barrier was read.
	copies []election.Voter
	// unsure is set when a quorum failover from a possibly live leader was sent and its outcome is unknown.
	unsure bool
	// sent holds the last set of each sync key value that was sent to replace the current one.
	sent []election.VoterSet
}

// Outdated reports whether an observation that began at the given time may show a setting that has since been replaced.
func (s *SyncFacts) Outdated(began election.Instant) bool { return began < s.endedAt }

// overlay marks as unknown whatever a change in progress makes uncertain. A setting that is being written may take
// effect at any moment.
func (s *SyncFacts) overlay(l *election.LocalSync) {
	if l.Applied {
		l.DataIDs = s.copies
	}
	if s.changing == nil {
		return
	}
	l.Known = l.Known && s.changing.Equal(l.Setting)
	l.Applied = false
}

// Managed reports whether pgha controls synchronous_standby_names: a synchronous mode is configured, or the sync key of
// an earlier one still exists. The setting must not be cleared until that key is known to be deleted.
func Managed(mode election.SyncMode, published election.SyncState) bool {
	return mode != election.SyncOff || published.Active()
}

// Managed calls the function Managed with the current facts. The caller must hold the lock.
func (f *Facts) Managed() bool { return Managed(f.Policy.Sync.Mode, f.Known.Cluster.Sync) }

// changeSync starts applying a value of synchronous_standby_names. Until it ends, no value counts as being in effect,
// so anything published in that time must cover both the old and the new value.
func (m *Member) changeSync(v *election.View, setting election.SyncSetting) {
	if !m.begin(&m.steps.setSync) {
		return
	}
	m.With(func() { m.Sync.changing = &setting })
	key, sent, leaderRevision := v.Store.Cluster.Sync.ModRevision, v.Store.SyncWrite, v.LeaderLease.Revision
	m.run(&m.steps.setSync, setSyncTimeout, func(ctx context.Context) error {
		old := false
		var copies []election.Voter
		m.With(func() {
			copies = election.VotersOfSetting(setting, m.Known.Cluster)
			// Skip a setting that was derived from another sync key, or while a previous agent process's change of the
			// key may still be in flight.
			old = m.Known.Cluster.Sync.ModRevision != key || m.Known.SyncWrite != sent || m.ReleasePending(leaderRevision)
		})
		defer m.With(func() { m.Sync.changing = nil })
		if old {
			m.rt.Sleep(ctx, PollInterval) // wait for the watch
			return nil
		}
		proof, err := m.server.SetSync(ctx, setting)
		m.With(func() {
			m.Sync.endedAt = m.rt.Now()
			m.Local.Sync.Known, m.Local.Sync.Applied = false, false // earlier observations of the setting are obsolete
			if err == nil && proof.Applied {
				m.Sync.copies = copies
			}
			if err == nil && setting.Wait == 0 && !m.Managed() {
				m.AppliedConfig = 0 // the user controls the setting again
			}
		})
		if err != nil {
			return fmt.Errorf("could not set the synchronous standbys: %w", err) // the next observation reads the setting from the files
		}
		if !proof.Applied && proof.Why != "" {
			m.reporter.Result("synchronous standbys are set but not confirmed to be in effect yet: " + proof.Why)
		}
		m.ObserveNow(ctx)
		return nil
	})
}

// loadSync makes a standby load the setting before its promotion. Until the checkpointer has loaded it, the server
// would acknowledge commits that no standby has.
func (m *Member) loadSync(ctx context.Context, setting election.SyncSetting, ahead []string) error {
	ctx, cancel := m.rt.WithTimeout(ctx, syncLoadTimeout)
	defer cancel()
	done, err := m.server.LoadSync(ctx, setting, ahead)
	for err == nil && !done {
		var proof SyncProof
		proof, err = m.server.SetSync(ctx, setting)
		done = proof.Loaded || proof.Applied || setting.Wait == 0
		if err == nil && !done && !m.rt.Sleep(ctx, PollInterval) {
			return errors.New("PostgreSQL has not loaded the setting: " + proof.Why)
		}
	}
	return err
}

// writeSync changes the sync key, or deletes it if state is nil. Before sending, it records that the key may change at
// any moment, so no setting is derived from the current value until the snapshot shows a new one. The record is cleared
// if the write certainly failed and no earlier attempt may still succeed.
func (m *Member) writeSync(v *election.View, state *election.SyncState) {
	leaderRevision, syncRevision := v.LeaderLease.Revision, v.Store.Cluster.Sync.ModRevision
	if m.written(&m.steps.writeSync, "", v.Store.Cluster.Revision) || !m.begin(&m.steps.writeSync) {
		return
	}
	next := election.SyncWrite{Sent: true, Over: syncRevision}
	fresh := false
	m.With(func() {
		fresh = m.Known.SyncWrite != next
		m.Known.SyncWrite = next
		if fresh {
			m.Sync.sent = nil
		}
	})
	m.run(&m.steps.writeSync, StoreTimeout, func(ctx context.Context) error {
		txn := dcs.DeleteSync(leaderRevision, syncRevision)
		if state != nil {
			txn = dcs.WriteSync(leaderRevision, syncRevision, *state)
			m.boundBy(ctx, state)
		}
		err := m.write(ctx, &m.steps.writeSync, "", txn)
		if fresh && errors.Is(err, dcs.ErrUnavailable) {
			m.With(func() { m.Known.SyncWrite = election.SyncWrite{} })
		}
		return err
	})
}

// boundBy makes a sync key that is about to be sent limit how long this member passes the leader health check. If it is
// the first key that permits a quorum failover, ownership is proven first, so that the check does not fail for lack of
// a recent proof.
func (m *Member) boundBy(ctx context.Context, sent *election.SyncState) {
	set := lastSet(sent)
	if set == nil {
		return
	}
	started, voters := m.rt.Now(), false
	if m.With(func() { _, voters = m.lastQuorumHeartbeat() }); !voters {
		m.ProveNow()
		pctx, cancel := m.rt.WithTimeout(ctx, proofTimeout)
		defer cancel()
		for {
			if leadership, _ := m.LeaderLease(); leadership.Sent >= started || !m.rt.Sleep(pctx, PollInterval) {
				break
			}
		}
	}
	m.With(func() { m.Sync.sent = append(m.Sync.sent, *set) })
	m.ProveNow()
}
