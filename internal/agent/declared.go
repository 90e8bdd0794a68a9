package agent

import (
	"context"
	"errors"
	"strings"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi"
)

const declaredTopic = "declared settings"

// declared has the leader carry what the members' files declare (pgha.declared) into /config.
type declared struct {
	*agentproblem.Tracker
	settings func() *server.Settings
	snapshot func() dcs.Snapshot
	// store writes a configuration in the place of another one.
	store func(ctx context.Context, before, next []byte, txn dcs.Txn) restapi.Reply
	// done is the declaration that was found in force, or unusable, and the revision of /config. There is nothing to do until one of them changes.
	done struct {
		declaration string
		config      int64
	}
}

// work is the leader's. It waits until all members that run declare the same: otherwise the next leader, whose file is an older one, would carry that back.
func (d *declared) work(v *election.View) task.Work {
	mine, snapshot := &d.settings().Config.Pgha, d.snapshot()
	own := mine.DeclaredID
	kv, _ := snapshot.Get(dcs.KeyConfig)
	if own == "" || kv.ModRevision == 0 {
		d.SetProblems(declaredTopic)
		return nil
	}
	if d.done.declaration == own && d.done.config == kv.ModRevision {
		return nil
	}
	next, changed, err := config.Declare(kv.Value, mine.Declared)
	if err != nil || !changed {
		d.SetProblems(declaredTopic) // what cannot be read is named already
		d.done.declaration, d.done.config = own, kv.ModRevision
		return nil
	}
	for _, m := range v.Store.Cluster.Members {
		raw, _ := snapshot.Get(dcs.PrefixMembers + m.Name)
		if id, ok := dcs.DecodeMemberData(raw).PghaExtra[dcs.ExtraDeclared].(string); ok && id != own {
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
			why := strings.TrimSpace(reply.Text)
			d.report(problem.New(problem.DeclaredConfigNotApplied,
				"pgha.declared: could not apply the declared settings: %s", why).
				WithRemedy("correct the settings on all members, then run pghactl reload"))
			return errors.New(why)
		}
		d.SetProblems(declaredTopic)
		d.Log.Info("the cluster's configuration says now what the files declare (pgha.declared)")
		return nil
	}
}

// report sets a problem that lasts at most as long as this member is the leader.
func (d *declared) report(p problem.Problem) {
	d.SetProblemsWhile(declaredTopic, func(v *election.View) bool { return v.Own.Held() }, p)
}
