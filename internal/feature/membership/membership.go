// Package membership keeps a host's knowledge of the cluster's members current. It saves the addresses of the embedded
// etcd, so that the host finds the cluster after a reboot even if all hosts in its configuration have been replaced.
package membership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature"
)

const interval = 10 * time.Second

// Register adds the task. store is nil if the consensus store is not etcd.
func Register(host *feature.Host, store *etcd.Store) {
	run := func(ctx context.Context, env feature.Env) error {
		c := env.Settings().Config
		if store != nil && c.FollowsEtcdMembers() {
			// The agent reports an unreachable store itself.
			if addresses, err := store.DiscoverMembers(ctx); err == nil && len(addresses) > 0 {
				if err := config.SaveAddresses(c.EtcdMembersFile(), addresses); err != nil {
					return fmt.Errorf("could not save the addresses of etcd's members: %w", err)
				}
			}
		}
		return withdrawRemoval(ctx, env, c.Name)
	}
	host.AddTask(feature.Task{Name: "follow the membership", Interval: interval, Run: run})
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
