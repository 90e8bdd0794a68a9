package monitor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

const membershipInterval = 10 * time.Second

// registerMembership adds the metric of missing members, and the task that saves the addresses of the embedded etcd.
// With those, the host finds the cluster after a reboot even if all hosts in its configuration have been replaced.
func registerMembership(host *feature.Host, discover func(context.Context) ([]string, error)) {
	host.Metrics.MustRegister(metric.Collector(func(out metric.Scrape) { collectMembers(host.Env, out) }))
	run := func(ctx context.Context, env feature.Env) error {
		c := env.Settings().Config
		if discover != nil && c.FollowsEtcdMembers() {
			// The agent reports an unreachable store itself.
			if addresses, err := discover(ctx); err == nil && len(addresses) > 0 {
				if err := config.SaveAddresses(c.EtcdMembersFile(), addresses); err != nil {
					return fmt.Errorf("could not save the addresses of etcd's members: %w", err)
				}
			}
		}
		return withdrawRemoval(ctx, env, c.Name)
	}
	host.AddTask(feature.Task{Name: "follow the membership", Interval: membershipInterval, Run: run})
}

// withdrawRemoval makes the cluster expect this member again, after one of the same name was removed.
func withdrawRemoval(ctx context.Context, env feature.Env, name string) error {
	own := cluster.SameMember(name)
	if names, _ := cluster.RemovedMembers.In(env.Snapshot()); !slices.ContainsFunc(names, own) {
		return nil
	}
	_, err := cluster.RemovedMembers.Update(ctx, env.Store, func(names *[]string) {
		*names = slices.DeleteFunc(*names, own)
	})
	return err
}

// collectMembers exports which members are missing from the store. An agent that is cut off from the store exports
// nothing, because its view would contradict those of the others.
func collectMembers(env feature.Env, out metric.Scrape) {
	const help = "1 for a member that is expected but not registered in the consensus store, 0 for a registered one."
	published := env.Status()
	if published.ViewUntil <= env.Now() {
		return
	}
	state, missing := cluster.Decode(env.Snapshot(), published.Scope), map[string]float64{}
	for _, name := range state.MissingMembers() {
		missing[name] = 1
	}
	for _, m := range state.Members {
		missing[m.Name] = 0
	}
	for name, value := range missing {
		out.Gauge("pgha_member_missing", help, value, "member", name)
	}
}
