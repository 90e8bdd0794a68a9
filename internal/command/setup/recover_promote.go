package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

// promotionTimeout includes the replay of the remaining WAL.
const promotionTimeout = 15 * time.Minute

// promote repeats promotionStep until this member accepts writes.
func (r *recovery) promote(ctx context.Context) error {
	console := r.cmd.console
	fmt.Fprintf(console.Err, "Waiting for %s to accept writes, which can take a minute...\n", r.host.Name)
	ctx, cancel := context.WithTimeout(ctx, promotionTimeout)
	defer cancel()
	return withCluster(r.host, func(c *admin.Client, _ dcs.Store) error {
		for reported := time.Now(); ; {
			err := r.promotionStep(ctx, c)
			if err == nil {
				return nil
			}
			if time.Since(reported) > requestTimeout {
				reported = time.Now()
				fmt.Fprintf(console.Err, "  Not yet: %s\n", strings.SplitN(err.Error(), "\n", 2)[0])
			}
			if !wait.Sleep(ctx, time.Second) {
				return errhint.With(fmt.Errorf("could not promote %s: %w", r.host.Name, err), "see pghactl why")
			}
		}
	})
}

// promotionStep makes the next request that is needed. It returns nil once the leader passes its health check.
func (r *recovery) promotionStep(ctx context.Context, c *admin.Client) error {
	state, err := c.Load(ctx)
	if err != nil {
		return err
	}
	if _, registered := state.Find(r.host.Name); !registered {
		return errors.New("the agent has not registered in the new etcd")
	}
	if !state.Leader.Present {
		if !state.Failover.IsZero() {
			return errors.New("the failover is in progress")
		}
		move := cluster.Move{Candidate: r.host.Name, Failover: true, Requester: "pgha-agent recover"}
		_, err := c.Switchover(ctx, state, move, 0)
		return cmp.Or(err, errors.New("the failover is in progress"))
	}
	if state.Config.StrictSync() && !state.Config.StandbyCluster && state.Sync.Waiver == "" {
		if _, err := c.AllowUnprotected(ctx, state); err != nil {
			return err
		}
	}
	path := "/primary"
	if state.Config.StandbyCluster {
		path = "/leader"
	}
	_, err = call[any](ctx, r.host, requestTimeout, r.host.Address, path, nil)
	return err
}
