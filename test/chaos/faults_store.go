package main

import (
	"context"
	"fmt"

	"github.com/pgha/pgha/test/cluster"
)

func storeKinds() []kind {
	return []kind{
		{name: "kill one etcd", weight: 3, begin: oneEtcd(false, false)},
		{name: "kill etcd's leader", weight: 4, begin: oneEtcd(true, false)},
		{name: "freeze etcd's leader", weight: 3, begin: oneEtcd(true, true)},
		{name: "kill etcd's majority", weight: 3, begin: mostEtcd(false)},
		{name: "freeze etcd's majority", weight: 3, begin: mostEtcd(true)},
	}
}

// store registers an etcd fault. Only one can be active, because Restore reverts all of them.
func (sc *injection) store() error {
	if sc.s.etcdBroken {
		return fmt.Errorf("%w: etcd already has a fault", errSkipped)
	}
	sc.s.etcdBroken = true
	sc.undoLater(func(ctx context.Context) error {
		sc.s.etcdBroken = false
		return sc.s.c.Etcd.Restore(ctx)
	})
	return nil
}

// oneEtcd kills or freezes one etcd member, which preserves quorum.
func oneEtcd(leads, frozen bool) func(context.Context, *injection) error {
	return func(ctx context.Context, sc *injection) error {
		if len(sc.s.c.Etcd.Members) == 1 {
			return mostEtcd(frozen)(ctx, sc) // the API server has no minority
		}
		if err := sc.store(); err != nil {
			return err
		}
		leader, err := sc.s.c.Etcd.Leader(ctx)
		if err != nil {
			return err
		}
		victim := leader
		for !leads && victim == leader {
			victim = sc.s.c.Etcd.Members[sc.rng.IntN(len(sc.s.c.Etcd.Members))]
		}
		sc.what = victim.Name
		if frozen {
			return victim.Freeze(ctx)
		}
		return victim.Kill(ctx)
	}
}

// mostEtcd kills or freezes enough etcd members to lose quorum.
func mostEtcd(frozen bool) func(context.Context, *injection) error {
	return func(ctx context.Context, sc *injection) error {
		if err := sc.store(); err != nil {
			return err
		}
		sc.moves = sc.outlasts()
		var err error
		var victims []*cluster.EtcdMember
		if frozen {
			victims, err = sc.s.c.Etcd.FreezeMajority(ctx)
		} else {
			victims, err = sc.s.c.Etcd.KillMajority(ctx)
		}
		for _, v := range victims {
			sc.what += v.Name + " "
		}
		return err
	}
}
