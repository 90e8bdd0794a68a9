// Package formats records the number of the stored format in the state directory and in the consensus store, so that a
// version that cannot read them refuses them.
package formats

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// interval is how soon a lost number is written again. The current format is also readable without it.
const interval = time.Minute

// Register adds the services that write the numbers.
func Register(host *feature.Host) {
	host.AddService(feature.Service{
		Name: "record the format of the state directory", Run: feature.Repeat(interval, feature.DefaultTimeout, markStateDir),
	})
	host.AddService(feature.Service{
		Name: "record the format of the cluster", LeaderOnly: true,
		Run: feature.Repeat(interval, feature.DefaultTimeout, markStore),
	})
}

// markStateDir cannot lower the number, because the agent does not start with a higher one.
func markStateDir(_ context.Context, env feature.Env) error {
	return env.Postgres.SaveState(storedformat.File, []byte(storedformat.Current.String()+"\n"))
}

func markStore(ctx context.Context, env feature.Env) error {
	snapshot := env.Snapshot()
	if snapshot.Format() >= storedformat.Current {
		return nil
	}
	old, _ := snapshot.Get(dcs.KeyFormat)
	_, err := env.Store.Apply(ctx, dcs.Txn{
		If: []dcs.Cmp{
			{Key: dcs.KeyLeader, Kind: dcs.CmpValue, Value: []byte(env.Member.State().Name)},
			{Key: dcs.KeyFormat, Kind: dcs.CmpModRevision, Revision: old.ModRevision},
		},
		Then: []dcs.Op{{Key: dcs.KeyFormat, Value: []byte(storedformat.Current.String())}},
	})
	return err
}
