package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// store adapts a dcs.Store to member.Store.
type store struct{ dcs.Store }

var _ member.Store = store{}

func (s store) Load(ctx context.Context) (election.Cluster, error) {
	snapshot, err := s.Store.Load(ctx)
	if err != nil {
		return election.Cluster{}, err
	}
	return dcs.Decode(snapshot), nil
}

func (s store) WhyNot(ctx context.Context, txn dcs.Txn) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	now, err := s.Store.Load(ctx)
	if err != nil {
		return fmt.Errorf("keys in the consensus store changed concurrently and could not be reread: %w", err)
	}
	var changed []string
	for _, c := range txn.If {
		kv, _ := now.Get(c.Key)
		switch {
		case c.Kind == dcs.CmpModRevision && kv.ModRevision != c.Revision:
			changed = append(changed, fmt.Sprintf("%s (revision %d, was %d)", c.Key, kv.ModRevision, c.Revision))
		case c.Kind == dcs.CmpLease && kv.Lease != c.Lease:
			changed = append(changed, fmt.Sprintf("%s (lease)", c.Key))
		}
	}
	return errors.New("keys in the consensus store changed concurrently: " +
		cmp.Or(strings.Join(changed, ", "), "the change is no longer visible"))
}

var _ member.FencerClient = (*fencer.Client)(nil)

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
	copied := 0
	a.facts.With(func(f *server.Facts) { copied = len(f.SlotsToCopy()) })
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
		// name).
		if f.Upstream.StreamName != server.StreamName(f.Config, &c, f.Upstream.Name) {
			f.InvalidateConfig()
		}
		if copied != len(f.SlotsToCopy()) || !slices.Equal(is.Before.Status.LogicalSlots, c.Status.LogicalSlots) {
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

const declaredSource = "declared settings"

// declared applies the settings in pgha.declared of the configuration files to /config. It runs on the leader.
type declared struct {
	*journal.Tracker
	settings func() *server.Settings
	snapshot func() dcs.Snapshot
	// store replaces the dynamic configuration before with next.
	store func(ctx context.Context, before, next []byte, txn dcs.Txn) api.Reply
	// done records the last declaration that was already applied or was unusable, and the value of /config at that
	// time. No work is needed until one of them changes.
	done struct{ declaration, config string }
}

// work returns the write that applies the declared settings, or nil if none is due. It waits until all running members
// declare the same settings. Otherwise a later leader with an older file would revert them.
func (d *declared) work(v *election.View) task.Work {
	local, snapshot := &d.settings().Config.Pgha, d.snapshot()
	localID := local.DeclaredID
	kv, _ := snapshot.Get(dcs.KeyConfig)
	if localID == "" || local.Declared == nil || kv.ModRevision == 0 {
		d.SetProblems(declaredSource)
		return nil
	}
	if d.done.declaration == localID && d.done.config == string(kv.Value) {
		return nil
	}
	next, changed, err := config.Declare(kv.Value, local.Declared)
	if err != nil || !changed {
		d.SetProblems(declaredSource) // a parse error has already been reported elsewhere
		d.done.declaration, d.done.config = localID, string(kv.Value)
		return nil
	}
	const strictKey = "synchronous_mode_strict"
	if local.Declared[strictKey] != nil && len(v.Store.Cluster.Sync.Standbys) == 0 && becomesStrict(kv.Value, next) {
		// A cluster that grows must not block its commits while the new members are cloned.
		meanwhile := maps.Clone(local.Declared)
		meanwhile[strictKey] = false
		next, changed, err = config.Declare(kv.Value, meanwhile)
		if err != nil || !changed {
			d.SetProblems(declaredSource) // no_sync_standby is reported
			return nil
		}
	}
	if other := cluster.Decode(snapshot, "").DeclaresOtherwise(v.Self.Name, localID); other != "" {
		d.report(problem.New(problem.DeclaredConfigNotApplied,
			"pgha.declared: the configuration files of %s and %s declare different settings, so neither is applied",
			v.Self.Name, other).
			WithRemedy("give all members the same settings, then run pghactl reload"))
		return nil
	}
	if mistake, found := newMistake(kv.Value, next); found {
		d.report(problem.New(problem.DeclaredConfigRefused, "pgha.declared: could not apply the declared settings: %v", mistake).
			WithRemedy("correct the settings on all members, then run pghactl reload"))
		return nil
	}
	return func(ctx context.Context) error {
		reply := d.store(ctx, kv.Value, next, dcs.ReplaceConfig(kv.ModRevision, next))
		if !reply.OK() {
			reason := strings.TrimSpace(reply.Text)
			const format = "pgha.declared: could not apply the declared settings: %s"
			p := problem.New(problem.DeclaredConfigNotApplied, format, reason)
			if reply.Code == http.StatusBadRequest {
				p = problem.New(problem.DeclaredConfigRefused, format, reason)
			}
			d.report(p.WithRemedy("correct the settings on all members, then run pghactl reload"))
			return errors.New(reason)
		}
		d.SetProblems(declaredSource)
		d.Log.Info("applied pgha.declared to the dynamic configuration")
		return nil
	}
}

// newMistake returns an invalid value that a change adds. The REST API accepts one, as Patroni does, and the agents then
// use the default in place of the value that worked.
func newMistake(before, after []byte) (config.Problem, bool) {
	old := config.Ineffective(before)
	for _, p := range config.Ineffective(after) {
		if p.Kind == config.Invalid && !slices.Contains(old, p) {
			p.Instead = ""
			return p, true
		}
	}
	return config.Problem{}, false
}

// becomesStrict reports whether a change of the dynamic configuration makes commits block that did not before. The
// promotion of a standby cluster is no such change, because that cluster had no commits.
func becomesStrict(before, after []byte) bool {
	strict := func(doc []byte) bool {
		s, _, _ := config.ParseDynamic(doc) // an invalid one is reported when it is stored
		return s.SynchronousModeStrict && s.SynchronousMode != config.SyncOff
	}
	return !config.NamesStandbyCluster(before) && !strict(before) && strict(after)
}

// report sets a problem that lasts at most as long as this member is the leader.
func (d *declared) report(p problem.Problem) {
	d.SetProblemsWhile(declaredSource, func(v *election.View) bool { return v.LeaderLease.Held() }, p)
}
