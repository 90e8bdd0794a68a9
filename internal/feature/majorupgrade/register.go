package majorupgrade

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/pooler"
)

// pauseLimit is how long the poolers hold their clients during an upgrade. The upgrade itself has no limit.
const pauseLimit = 10 * time.Minute

// Register adds the operation, the route CheckPath and the service for pgha.postgres_version. progress receives the
// current step of local.
func Register(
	host *feature.Host, backups Backups, poolers *pooler.Manager, local *Local, progress func(step string, done, total int64),
) {
	local.Progress = progress
	u := &Upgrader{
		Env: host.Env, Local: local, Backups: backups,
		Pause: func(ctx context.Context) (resume func(context.Context) error, err error) {
			pause, err := poolers.Pause(ctx, pooler.PauseOptions{Limit: pauseLimit})
			if err != nil {
				return nil, err
			}
			return pause.Resume, nil
		},
		checking: make(chan struct{}, 1),
	}
	// The operation is not LeaderOnly, because it outlasts the shutdown and the release of the leader key.
	host.AddOperation(feature.Operation{Kind: Kind, Resumable: true, Validate: u.validate, Run: u.run})
	host.AddService(feature.Service{Name: "declared major version", LeaderOnly: true, Run: declared{u, host}.run})
	u.route().Mount(host)
}
