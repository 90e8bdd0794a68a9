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
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// keyDeclared holds the IDs of pgha.restore that have been used.
	keyDeclared = "pgha/restore_ids"
	// declaredFile is every member's copy of that key. A declaration is written to a new etcd again, and must not
	// discard the commits of the time since.
	declaredFile = "restore_ids.json"
	// startTimeout is how long a declaration is retried, and how long any restore may wait before it begins. One
	// that began days later would overwrite or discard more than its author intended.
	startTimeout = 5 * time.Minute
)

// usedIDs maps each ID to the reason why it was refused, or to "" if its restore was requested.
type usedIDs map[string]string

// StateDir stores JSON files durably.
type StateDir interface {
	LoadJSON(name string, value any) error
	SaveJSON(name string, value any) error
}

// Declared starts the restore in pgha.restore, once per ID. It also withdraws the expired acceptance of any restore.
type Declared struct {
	Planner  Planner
	Store    admin.Store
	State    StateDir
	Settings func() config.Restore

	saved usedIDs
	// pending is the ID that could not be started yet, and since the time of the first attempt.
	pending string
	since   time.Time
	// waiting is the restore that has not begun, and waitingSince the time when this member first saw it.
	waiting      int64
	waitingSince time.Time
}

// Service returns the service that every member runs. Only the leader starts a restore.
func (d *Declared) Service() feature.Service {
	return feature.Service{
		Name: "run the declared restore", Run: feature.Repeat(5*time.Second, planTimeout, d.run),
	}
}

func (d *Declared) run(ctx context.Context, env feature.Env) error {
	joined := env.Member.State().Joined // first, because the snapshot is empty until then
	snapshot, want := d.Planner.Snapshot(), d.Settings()
	if err := d.expireRequest(ctx, env, snapshot); err != nil {
		return err
	}
	if err := d.remember(storedIDs(snapshot)); err != nil {
		return err
	}
	if err := d.refuseInherited(joined, snapshot, want); err != nil {
		return err
	}
	refused, used := d.saved[want.ID]
	leads := env.Member.LeaderFor() > 0
	if refused != "" && leads {
		env.Problems.Set("declared", problem.New(problem.RequestFailed,
			"pgha.restore %q was refused: %s", want.ID, refused).
			WithRemedy("correct pgha.restore and give it a new id, or remove it"))
	} else {
		env.Problems.Clear("declared")
	}
	if used && leads {
		return d.publish(ctx, snapshot, want.ID)
	}
	if want.ID == "" || !leads || !env.Member.State().Writable {
		return nil
	}
	if d.pending != want.ID {
		d.pending, d.since = want.ID, time.Now()
	}
	return d.start(ctx, env, want)
}

// expireRequest fails a restore that has not begun within startTimeout. Without a leader there are no new commits to
// protect.
func (d *Declared) expireRequest(ctx context.Context, env feature.Env, snapshot dcs.Snapshot) error {
	kv, _ := snapshot.Get(dcs.KeyRestore)
	r := dcs.DecodeRestore(kv)
	if r.Phase != election.RestoreRequested {
		return nil
	}
	if d.waiting != r.ID {
		d.waiting, d.waitingSince = r.ID, time.Now()
	}
	if time.Since(d.waitingSince) < startTimeout || env.Member.LeaderFor() <= 0 {
		return nil
	}
	r.Phase, r.Accept = election.RestoreFailed, false
	r.Error = fmt.Sprintf("it could not begin within %s; see pghactl why %s", startTimeout, r.Member)
	res, err := d.Store.Apply(ctx, dcs.WriteRestore(r))
	if err != nil {
		return fmt.Errorf("could not end the restore that did not begin in time: %w", err)
	}
	if res.Done {
		env.Log.Warn(
			"ended a restore that did not begin in time",
			zap.String("restored_member", r.Member), zap.Duration("timeout", startTimeout),
		)
	}
	return nil
}

// refuseInherited marks a declaration as used if it came with the cluster's first configuration or is present in a
// standby cluster. It was then written for another cluster, whose used IDs are unknown here.
func (d *Declared) refuseInherited(joined bool, snapshot dcs.Snapshot, want config.Restore) error {
	if _, used := d.saved[want.ID]; used || want.ID == "" {
		return nil
	}
	configured, _ := snapshot.Get(dcs.KeyConfig)
	initialize := dcs.Decode(snapshot).Initialize
	// The settings in effect may be newer than the snapshot, whose revisions then do not apply to this ID.
	stored, _, err := config.ParseDynamic(configured.Value)
	inSnapshot := err == nil && stored.Restore.ID == want.ID
	unedited := configured.ModRevision == configured.CreateRevision || configured.ModRevision <= initialize.ModRevision
	switch {
	case inSnapshot && stored.StandbyCluster != nil:
		return d.remember(usedIDs{want.ID: "it was present while the cluster was a standby cluster"})
	case inSnapshot && unedited, joined && initialize.SystemID == "":
		return d.remember(usedIDs{want.ID: "it was already present when the cluster was created"})
	}
	return nil
}

// publish adds a used ID from this member's copy to the store, for members that join later.
func (d *Declared) publish(ctx context.Context, snapshot dcs.Snapshot, id string) error {
	if _, ok := storedIDs(snapshot)[id]; ok {
		return nil
	}
	_, err := storekey.Key[usedIDs](keyDeclared).Update(ctx, d.Store, func(ids *usedIDs) {
		all := maps.Clone(d.saved)
		maps.Copy(all, *ids)
		*ids = all
	})
	return err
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
		if !permanent(err) && time.Since(d.since) < startTimeout {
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
		env.Log.Warn("requested the declared restore", zap.String("id", want.ID),
			zap.Stringer("target", want.RecoveryTarget),
			zap.Bool("accept", want.Accept))
	}
	return d.remember(ids)
}

func (d *Declared) request(ctx context.Context, c *cluster.State, want config.Restore) (dcs.Txn, error) {
	if err := CheckIdle(c); err != nil {
		return dcs.Txn{}, err
	}
	choice, err := Choose(c, want.Member)
	if len(c.Members) == 1 && (want.Member == "" || !want.InPlace) { // retried: a standby may only be restarting
		return dcs.Txn{}, fmt.Errorf("%s is the only registered member: start a standby, or set member: %[1]s and "+
			"in_place: true to overwrite the primary", c.Members[0].Name)
	} else if err != nil {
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
