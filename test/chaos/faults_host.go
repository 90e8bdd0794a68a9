package main

import (
	"context"
	"errors"
	"slices"

	"github.com/pgha/pgha/test/cluster"
)

func hostKinds() []kind {
	return []kind{
		{name: "suspend host", weight: 6, begin: suspendHost},
		{name: "power cut", weight: 5, alone: true, disks: true, required: true, begin: cutPowerOfOne},
		{name: "power cut of all", weight: 3, alone: true, disks: true, required: true, begin: cutPowerOfAll},
	}
}

// suspendHost stops all processes of a host and drops its packets, as the migration of a virtual machine does.
func suspendHost(ctx context.Context, sc *injection) error {
	m := sc.victim()
	if err := sc.requireRunning(m, cluster.Node); err != nil || m.Frozen() {
		return orSkipped(err, m)
	}
	if err := sc.linked(m); err != nil {
		return err
	}
	sc.moves = m == sc.primary && sc.outlasts()
	if err := m.Pause(ctx); err != nil {
		return err
	}
	sc.undoLater(m.Resume)
	return nil
}

func cutPowerOfOne(ctx context.Context, sc *injection) error { return sc.cutPower(ctx, sc.victim()) }

func cutPowerOfAll(ctx context.Context, sc *injection) error {
	sc.what = "at the same instant"
	return sc.cutPower(ctx, sc.s.c.Members...)
}

// cutPower makes hosts go silent and lose their unflushed data.
func (sc *injection) cutPower(ctx context.Context, members ...*cluster.Member) error {
	sc.moves = slices.Contains(members, sc.primary)
	for _, m := range members {
		sc.s.expect(m)
		sc.undoLater(func(ctx context.Context) error {
			sc.s.unexpect(m)
			return errors.Join(m.PowerOn(ctx), sc.s.replaceRelays(ctx, m)) // the host has a new network namespace
		})
	}
	return sc.s.c.PowerCut(ctx, members...)
}
