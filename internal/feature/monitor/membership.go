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

// registerMembership adds the metric of missing members, and the service that saves the addresses of the embedded etcd.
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
	host.AddService(feature.Service{
		Name: "follow the membership", Run: feature.Repeat(membershipInterval, feature.DefaultTimeout, run),
	})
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
