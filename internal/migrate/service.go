package migrate

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

const (
	storeTimeout  = 5 * time.Second
	retryInterval = 5 * time.Second
)

// Register adds the service that migrates the consensus store.
func Register(host *feature.Host) {
	host.AddService(feature.Service{Name: "migration of stored data", Run: run})
}

// inputs identifies all that the migrations depend on. It is zero if there can be nothing to migrate, and while the
// cluster has no leader, so that no write competes with a failover.
type inputs struct {
	leader bool
	// historyRevision is the latest revision of an old key of the history.
	historyRevision int64
	// These are set on a leader whose declaration file is invalid, or that has no pgha.declared.
	file           *config.Config
	configRevision int64
	agreed         bool // no other member declares something else
}

// observe runs whenever the agent publishes its state. It decodes the store only if that or the file has changed since
// last.
func observe(env feature.Env, last *agreement) (in inputs) {
	state, s := env.Member.State(), env.Snapshot()
	if !state.Joined || state.Leader == "" {
		return inputs{}
	}
	leader := state.Leader == state.Name
	for _, kv := range s.KVs {
		if IsOldHistory(kv.Key) {
			in.leader, in.historyRevision = leader, max(in.historyRevision, kv.ModRevision)
		}
	}
	c := env.Settings().Config
	if g := &c.Pgha; leader && !g.DeclaredInvalid && (g.Declared == nil || hasInvalidDeclaration(g)) {
		kv, _ := s.Get(dcs.KeyConfig)
		in.file, in.configRevision = c, kv.ModRevision
		if last.file != c || last.revision != s.Revision {
			*last = agreement{file: c, revision: s.Revision, agreed: !hasInvalidDeclaration(g) &&
				cluster.Decode(s, state.Scope).DeclaresOtherwise(state.Name, g.DeclaredID) == ""}
		}
		in.agreed = last.agreed
	}
	return in
}

// agreement is inputs.agreed for one file and one revision of the store.
type agreement struct {
	file     *config.Config
	revision int64
	agreed   bool
}

func hasInvalidDeclaration(g *config.Pgha) bool { return g.Declaration != "" && g.Objects == nil }

func run(ctx context.Context, env feature.Env) error {
	var done, due inputs
	var known agreement
	var last feature.LastError
	for env.Await(ctx, func() bool { due = observe(env, &known); return due != inputs{} && due != done }) {
		complete, err := migrateStore(ctx, env, due)
		if last.Record(err) && ctx.Err() == nil {
			env.Log.Warn("could not migrate the data of an earlier version; retrying", zap.Error(err))
		}
		if complete {
			done = due
		} else {
			env.Tick(ctx, retryInterval)
		}
	}
	return nil
}

// migrateStore applies the migrations that are due. It returns false if one has failed, or has met a concurrent write.
func migrateStore(ctx context.Context, env feature.Env, in inputs) (complete bool, _ error) {
	forget := in.agreed
	if in.file != nil && hasInvalidDeclaration(&in.file.Pgha) {
		text, _ := textfile.ReadFile(in.file.Pgha.Declaration) // the agent reports an unreadable file
		forget = HasSettings(text)
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	s, err := env.Store.Load(ctx)
	if err != nil {
		return false, err
	}
	apply := func(txn dcs.Txn, data string) (bool, error) {
		result, err := env.Store.Apply(ctx, txn)
		if err == nil && result.Done {
			env.Log.Info("migrated the data of an earlier version", zap.String("data", data))
		}
		return err == nil && result.Done, err
	}
	if kv, _ := s.Get(dcs.KeyConfig); forget {
		if next, changed := DeclaredSettings(kv.Value, in.file.Pgha.Declared); changed {
			actor := account.Actor{Credential: "member credentials", From: in.file.Name, Via: "the upgrade of pgha"}
			txn := history.Attribute(dcs.ReplaceConfig(kv.ModRevision, next), actor)
			if done, err := apply(txn, "declared settings"); !done {
				return false, err
			}
		}
	}
	if txn, needed := History(s, in.leader, time.Now()); needed {
		return apply(txn, "history")
	}
	return true, nil
}
