package majorupgrade

import (
	"context"
	"net/http"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/restapi"
)

// Register adds the operations, the routes and the service for pgha.postgres_version. progress receives the
// current step of local.
func Register(
	host *feature.Host, backups Backups, poolers *pooler.Manager, local *Local,
	progress func(step string, done, total int64),
) {
	local.Progress = progress
	u := &Upgrader{Env: host.Env, Local: local, Backups: backups, Poolers: poolers, checking: make(chan struct{}, 1)}
	u.failedObjects.Store(new([]FailedObject))
	// The operation is not LeaderOnly, because it outlasts the shutdown and the release of the leader key.
	host.AddOperation(feature.Operation{Kind: Kind, Resumable: true, Validate: u.validate, Run: u.run})
	host.AddOperation(feature.Operation{
		Kind:      RevertKind,
		Resumable: true,
		Validate:  u.validateRevert,
		Run:       u.runRevert,
	})
	host.AddService(feature.Service{Name: "declared major version", LeaderOnly: true, Run: declared{u, host}.run})
	host.AddService(feature.Service{Name: "catalog image", Run: u.removeImage})
	host.AddService(feature.Service{Name: "reused files", Run: u.verifyReused})
	u.route().Mount(host)
	feature.Get(FailedObjectsPath, restapi.Admin,
		func(context.Context) []FailedObject { return *u.failedObjects.Load() }).Mount(host)
	feature.Route[Reference, Reference]{
		Method: http.MethodPost, Path: FinishPath, Access: restapi.Admin, Strict: true, Serve: u.serveFinish,
		Action: "finish the upgrade on $member",
	}.Mount(host)
	feature.Route[feature.NoBody, Commits]{
		Method: http.MethodGet, Path: CommitsPath, Access: restapi.Admin, Timeout: CommitsTimeout,
		Serve: u.serveCommits,
	}.Mount(host)
	feature.Route[Commits, Commits]{
		Method: http.MethodPost, Path: discardedPath, Access: restapi.Admin, Timeout: CommitsTimeout,
		Action: "count the commits that a revert discarded",
		Serve:  u.serveDiscarded,
	}.Mount(host)
}
