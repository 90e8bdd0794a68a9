package kube

import (
	"context"
	"strconv"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature"
)

// versionAnnotation on the leader's pod holds the major version of the data. The chart reads it, and rejects an image
// that could not start that data.
const versionAnnotation = "pgha/postgres-version"

// versionTask returns a task that sets versionAnnotation on self, the local pod.
func versionTask(api *Client, self string) feature.Task {
	published := 0
	run := func(ctx context.Context, env feature.Env) error {
		major, err := env.Postgres.Data.MajorVersion()
		if upgrade := cluster.Decode(env.Snapshot(), env.Member.State().Scope).Upgrade; upgrade.Active() {
			major, err = upgrade.To, nil // the data can change at any moment
		}
		if err == nil && major != published {
			err = api.annotate(ctx, self, versionAnnotation, strconv.Itoa(major))
		}
		if err != nil { // the Controller warns of an unreachable API server
			env.Log.Debug("could not publish the version of PostgreSQL", zap.Error(err))
			return nil
		}
		published = major
		return nil
	}
	return feature.Task{Name: "publish PostgreSQL version", Interval: leaderSyncInterval, LeaderOnly: true, Run: run}
}
