package kube

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// expectedMembersTask returns a task that records the pods of the members' StatefulSets in the consensus store, so
// that a member that was scaled away is not reported as missing. self is the local pod.
func expectedMembersTask(api *Client, self string) feature.Task {
	run := func(ctx context.Context, env feature.Env) error {
		set := podSet{api: api, name: statefulSetOf(self)}
		// the Controller sends the same request, and warns of its failure
		if err := set.refresh(ctx, false); err != nil {
			env.Log.Debug("could not read the expected members", zap.Error(err))
			return nil
		}
		var names []string
		for _, p := range set.pods {
			names = append(names, p.Metadata.Name)
		}
		snapshot := env.Snapshot()
		recorded, _ := cluster.ExpectedMembers.In(snapshot)
		_, initialized := snapshot.Get(dcs.KeyConfig)
		// If this member is not in the list, the cluster is shutting down or the next leader records it.
		if !initialized || !slices.Contains(names, self) || slices.Equal(recorded, names) {
			return nil
		}
		_, err := cluster.ExpectedMembers.Update(ctx, env.Store, func(value *[]string) { *value = names })
		return err
	}
	return feature.Task{Name: "record expected members", Interval: leaderSyncInterval, LeaderOnly: true, Run: run}
}
