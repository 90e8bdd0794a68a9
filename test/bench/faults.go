package main

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// stallLimit is how long a stall lasts if the primary is not replaced.
const stallLimit = 2 * patroniTTL

// fault describes how to inject and revert one fault.
type fault struct {
	name   string
	inject func(ctx context.Context, c *cluster.Cluster, primary *cluster.Member) error
	heal   func(ctx context.Context, c *cluster.Cluster, old *cluster.Member) error
	// moves is set if another member must become primary.
	moves bool
	// restarts is set if the sessions of the primary must end.
	restarts bool
	// stalls is set if the primary stops working but its agent does not. A contender may never react to that.
	stalls bool
	// lasts is the minimum duration of the fault, in multiples of ttl.
	lasts int
}

func nothing(context.Context, *cluster.Cluster, *cluster.Member) error { return nil }

func faultTable() []fault {
	return []fault{
		{name: "none", inject: nothing, heal: nothing},
		{name: "switchover", inject: switchover, heal: nothing, moves: true},
		{
			name: "postmaster",
			inject: func(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error {
				return m.Kill9(ctx, cluster.Postmaster)
			},
			heal:     nothing,
			restarts: true,
		},
		{
			name: "node",
			inject: func(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error {
				return m.Crash(ctx)
			},
			heal: func(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error {
				return m.PowerOn(ctx)
			},
			moves: true,
		},
		{
			name: "partition",
			inject: func(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error {
				return m.Partition(ctx, cluster.FromEveryone)
			},
			heal: func(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error {
				return m.Heal(ctx)
			},
			moves: true,
		},
		{name: "hang", inject: freeze(cluster.Server), heal: thaw, moves: true, stalls: true},
		{
			name:   "disk",
			inject: func(_ context.Context, _ *cluster.Cluster, m *cluster.Member) error { return m.StallDisk() },
			heal:   func(_ context.Context, _ *cluster.Cluster, m *cluster.Member) error { return m.ResumeDisk() },
			moves:  true, stalls: true,
		},
		{name: "freeze-agent", inject: freeze(cluster.Agent), heal: thaw, moves: true},
		{name: "freeze-node", inject: freeze(cluster.Node), heal: thaw, moves: true},
		{
			name: "etcd",
			inject: func(ctx context.Context, c *cluster.Cluster, _ *cluster.Member) error {
				_, err := c.Etcd.KillMajority(ctx)
				return err
			},
			heal:  func(ctx context.Context, c *cluster.Cluster, _ *cluster.Member) error { return c.Etcd.Restore(ctx) },
			lasts: 2,
		},
	}
}

// faultNamed returns the fault with the given name, or the zero value.
func faultNamed(name string) fault {
	for _, f := range faultTable() {
		if f.name == name {
			return f
		}
	}
	return fault{}
}

func faultNames() string {
	var names []string
	for _, f := range faultTable() {
		names = append(names, f.name)
	}
	return strings.Join(names, ", ")
}

func freeze(kinds cluster.Kind) func(context.Context, *cluster.Cluster, *cluster.Member) error {
	return func(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error { return m.Freeze(ctx, kinds) }
}

func thaw(ctx context.Context, _ *cluster.Cluster, m *cluster.Member) error { return m.Thaw(ctx) }

func switchover(ctx context.Context, c *cluster.Cluster, old *cluster.Member) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	candidate := c.Others(old)[0]
	for _, m := range c.Others(old) {
		if m.Code(ctx, "/sync") == http.StatusOK { // the only valid candidate with synchronous_mode: on
			candidate = m
		}
	}
	response, err := old.HTTP(ctx, http.MethodPost, "/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name})
	if err != nil {
		return fmt.Errorf("switchover: %w", err)
	}
	if response.Code != http.StatusOK {
		return fmt.Errorf("switchover: %d %s", response.Code, response.Body)
	}
	return nil
}
