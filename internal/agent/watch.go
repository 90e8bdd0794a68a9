package agent

import (
	"context"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// watchStore applies updates from the store to the facts. It first waits until the agent has determined whether the
// fencer's token is a leader lease, so that no decision about a running primary is made before then.
func (a *Agent) watchStore(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-a.settled:
	}
	checked := false
	var vanished []election.Leader
	var previous dcs.Update
	for u := range a.store.Watch(ctx) {
		skip := u.OnlyOperationsChanged(previous)
		previous = u
		if skip {
			continue
		}
		vanished = append(vanished, dcs.VanishedLeaders(u.Vanished)...)
		if u.Err != nil {
			a.m.StoreFailed(u.Err)
			continue
		}
		if !checked {
			if err := a.duplicateNames.checkAtStartup(ctx, u.Snapshot); err != nil {
				return err
			}
			checked = true
		}
		a.applySnapshot(u.Snapshot, vanished)
		vanished = nil
		if a.OnSnapshot != nil {
			a.OnSnapshot(u.Snapshot)
		}
	}
	return ctx.Err()
}

// applySnapshot makes s the current snapshot.
func (a *Agent) applySnapshot(s dcs.Snapshot, vanished []election.Leader) {
	c := dcs.Decode(s)
	var rolledBack, isLeader bool
	var lost []string
	conf, hasConfig := s.Get(dcs.KeyConfig)
	feedback, copied := false, 0
	a.facts.With(func(f *server.Facts) { feedback, copied = f.GivesFeedback(), len(f.SlotsToCopy()) })
	a.m.Snapshot(&c, conf.Value, vanished, func(is member.Stored) (dynamicChanged bool) {
		f := &a.facts
		rolledBack, isLeader = is.Back, f.Leader().Held()
		if rolledBack {
			lost = rolledBackItems(f, &is.Before)
		}
		first := f.Snapshot.Revision == 0
		f.Snapshot = s
		if first && !hasConfig && !c.Leader.Present {
			f.ForgetPause()
		}
		// Rewrite the configuration if the stream name changes (the leader has an unknown standby with this member's
		// name), or if a standby with logical slots starts or stops streaming from this server.
		if f.Upstream.StreamName != server.StreamName(f.Config, &c, f.Upstream.Name) || feedback != f.GivesFeedback() {
			f.InvalidateConfig()
		}
		if copied != len(f.SlotsToCopy()) {
			a.m.ObserveSoon() // the local server may lack a new slot
		}
		return is.Settings && f.ApplyDynamic(s, a.Tracker)
	})
	if rolledBack {
		a.reportRollback(lost, isLeader)
	}
	a.SetInvalidKeys(dcs.FindInvalidKeys(s))
}

// Paused reports whether the cluster is paused. Until the store has been read, it uses the policy that the previous
// agent process set in the fencer.
func (a *Agent) Paused() bool {
	seen := false
	a.facts.With(func(f *server.Facts) { seen = f.Known.Seen })
	if !seen {
		select { // an early stop must wait for the fencer's state
		case <-a.server.FencerReached:
		case <-time.After(server.FencerConnectTimeout):
		}
		st, _ := a.m.Fencer.State()
		return st.Policy == fencer.PolicyObserve
	}
	return a.facts.CurrentSettings().Dynamic.Pause
}

// rolledBackItems describes the state that the leader rewrites after a rollback of the store. before is the cluster
// state prior to the rollback. The caller must hold the lock of f.
func rolledBackItems(f *server.Facts, before *election.Cluster) (lost []string) {
	c := &f.Known.Cluster
	for _, l := range []struct {
		description string
		is          bool
	}{
		{
			"the leader key (" + before.Leader.Name + ", but " + c.Leader.Name + " in the snapshot)",
			before.Leader.Name != c.Leader.Name,
		},
		{"the dynamic configuration", f.Known.OldConfig},
		{
			"the synchronous standbys", before.Sync.Active() != c.Sync.Active() ||
				strings.Join(before.Sync.Standbys, ",") != strings.Join(c.Sync.Standbys, ","),
		},
	} {
		if l.is {
			lost = append(lost, l.description)
		}
	}
	return lost
}

// reportRollback reports a rollback of the store: as a problem in `pghactl list` on the leader, and in the log on every
// member.
func (a *Agent) reportRollback(lost []string, isLeader bool) {
	description := "the consensus store was restored from an older snapshot"
	if !isLeader {
		a.Log.Error(description)
		return
	}
	if len(lost) > 0 {
		description += "; the leader is rewriting " + strings.Join(lost, ", ")
	}
	a.ReportEvent("etcd.rolled_back",
		problem.New(problem.EtcdRolledBack, "%s; other changes since the snapshot are lost", description).
			WithRemedy("check pghactl show-config, and repeat any scheduled switchover"))
}
