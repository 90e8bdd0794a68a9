package agent

import (
	"context"
	"errors"
	"maps"
	"strings"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

const declaredSource = "declared settings"

// declared applies the settings in pgha.declared of the configuration files to /config. It runs on the leader.
type declared struct {
	*journal.Tracker
	settings func() *server.Settings
	snapshot func() dcs.Snapshot
	// store replaces the dynamic configuration before with next.
	store func(ctx context.Context, before, next []byte, txn dcs.Txn) restapi.Reply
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
	if localID == "" || kv.ModRevision == 0 {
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
	for _, m := range v.Store.Cluster.Members {
		if m.Name == v.Self.Name {
			continue // its key may still describe the previous file
		}
		raw, _ := snapshot.Get(dcs.PrefixMembers + m.Name)
		if id, ok := dcs.DecodeMemberData(raw).PghaExtra[dcs.ExtraDeclared].(string); ok && id != localID {
			d.report(problem.New(problem.DeclaredConfigNotApplied,
				"pgha.declared: the configuration files of %s and %s declare different settings, so neither is applied",
				v.Self.Name, m.Name).
				WithRemedy("give all members the same settings, then run pghactl reload"))
			return nil
		}
	}
	return func(ctx context.Context) error {
		reply := d.store(ctx, kv.Value, next, dcs.ReplaceConfig(kv.ModRevision, next))
		if !reply.OK() {
			reason := strings.TrimSpace(reply.Text)
			d.report(problem.New(problem.DeclaredConfigNotApplied,
				"pgha.declared: could not apply the declared settings: %s", reason).
				WithRemedy("correct the settings on all members, then run pghactl reload"))
			return errors.New(reason)
		}
		d.SetProblems(declaredSource)
		d.Log.Info("applied pgha.declared to the dynamic configuration")
		return nil
	}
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
