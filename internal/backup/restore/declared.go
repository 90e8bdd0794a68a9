package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/problem"
)

const (
	// keyDeclared holds the IDs of pgha.restore that have been used.
	keyDeclared = "pgha/restore_ids"
	// declaredFile is every member's copy of that key. A declaration is written to a new etcd again, and must not
	// discard the commits of the time since.
	declaredFile = "restore_ids.json"
	// declaredPatience is how long a declaration is retried. One that took effect days later would discard more than
	// its author intended.
	declaredPatience = 5 * time.Minute
)

// usedIDs maps each ID to the reason why it was refused, or to "" if its restore was requested.
type usedIDs map[string]string

// StateDir stores JSON files durably.
type StateDir interface {
	LoadJSON(name string, value any) error
	SaveJSON(name string, value any) error
}

// Declared starts the restore in pgha.restore, once per ID.
type Declared struct {
	Planner  Planner
	Store    admin.Store
	State    StateDir
	Settings func() config.Restore

	saved usedIDs
	// pending is the ID that could not be started yet, and since the time of the first attempt.
	pending string
	since   time.Time
}

// Task returns the task that every member runs. Only the leader starts a restore.
func (d *Declared) Task() feature.Task {
	return feature.Task{Name: "run the declared restore", Interval: 5 * time.Second, Timeout: planTimeout, Run: d.run}
}

func (d *Declared) run(ctx context.Context, env feature.Env) error {
	snapshot, want := d.Planner.Snapshot(), d.Settings()
	if err := d.remember(storedIDs(snapshot)); err != nil {
		return err
	}
	refused, used := d.saved[want.ID]
	leads := env.Member.LeaderFor() > 0
	if refused != "" && leads {
		env.Problems.Set("declared", problem.New(problem.RestoreRefused, "pgha.restore %q was refused: %s", want.ID, refused).
			WithRemedy("correct pgha.restore and give it a new id, or remove it"))
	} else {
		env.Problems.Clear("declared")
	}
	if want.ID == "" || used || !leads || !env.Member.State().Writable {
		return nil
	}
	if d.pending != want.ID {
		d.pending, d.since = want.ID, time.Now()
	}
	return d.start(ctx, env, want)
}

func storedIDs(snapshot dcs.Snapshot) usedIDs {
	ids := usedIDs{}
	if kv, ok := snapshot.Get(keyDeclared); ok {
		_ = json.Unmarshal(kv.Value, &ids) // the members' copies replace an invalid value
	}
	return ids
}

// remember adds IDs to this member's copy.
func (d *Declared) remember(ids usedIDs) error {
	if d.saved == nil {
		loaded := usedIDs{}
		if err := d.State.LoadJSON(declaredFile, &loaded); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("could not read the IDs of earlier restores: %w", err)
		}
		d.saved = loaded
	}
	all := usedIDs{}
	maps.Copy(all, d.saved)
	maps.Copy(all, ids)
	if maps.Equal(all, d.saved) {
		return nil
	}
	if err := d.State.SaveJSON(declaredFile, all); err != nil {
		return fmt.Errorf("could not save the IDs of earlier restores: %w", err)
	}
	d.saved = all
	return nil
}

// start requests the restore, or refuses it permanently. The same transaction marks the ID as used.
func (d *Declared) start(ctx context.Context, env feature.Env, want config.Restore) error {
	snapshot, err := d.Store.Load(ctx)
	if err != nil {
		return err
	}
	ids := storedIDs(snapshot)
	if _, used := ids[want.ID]; used {
		return d.remember(ids)
	}
	ids[want.ID] = ""
	txn, err := d.request(ctx, cluster.Decode(snapshot, env.Member.State().Scope), want)
	if err != nil {
		if !permanent(err) && time.Since(d.since) < declaredPatience {
			return fmt.Errorf("could not start pgha.restore %q yet: %w", want.ID, err)
		}
		ids[want.ID] = err.Error()
	}
	value, err := json.Marshal(ids)
	if err != nil {
		return err
	}
	before, _ := snapshot.Get(keyDeclared)
	configured, _ := snapshot.Get(dcs.KeyConfig)
	txn.If = append(txn.If, dcs.Cmp{Key: keyDeclared, Revision: before.ModRevision},
		dcs.Cmp{Key: dcs.KeyConfig, Revision: configured.ModRevision})
	txn.Then = append(txn.Then, dcs.Op{Key: keyDeclared, Value: value})
	if d.Settings() != want {
		return nil // the declaration has changed during planning
	}
	if res, err := d.Store.Apply(ctx, txn); err != nil || !res.Done {
		return err
	}
	if ids[want.ID] == "" {
		env.Log.Warn("requested the declared restore", zap.String("id", want.ID), zap.Stringer("target", want.RecoveryTarget),
			zap.Bool("accept", want.Accept))
	}
	return d.remember(ids)
}

func (d *Declared) request(ctx context.Context, c *cluster.State, want config.Restore) (dcs.Txn, error) {
	if err := CheckIdle(c); err != nil {
		return dcs.Txn{}, err
	}
	choice, err := Choose(c, want.Member)
	if err != nil {
		return dcs.Txn{}, err
	}
	plan, err := d.Planner.Plan(ctx, PlanRequest{Target: want.RecoveryTarget, InPlace: choice.InPlace})
	if err != nil {
		return dcs.Txn{}, err
	}
	plan.Declared = want.ID
	r, err := newRequest(c, choice, plan, want.Accept)
	if err != nil {
		return dcs.Txn{}, err
	}
	return dcs.WriteRestore(r), nil
}
