package setup

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/restapi"
)

// avoidSuperseded drops the hosts that have returned after a recovery and still use the old store, so that --join does
// not take that store for the cluster. It does nothing unless an agent reports a succession.
func (p *plan) avoidSuperseded(ctx context.Context) error {
	hosts := slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Hosts, p.memberHosts))))
	var superseded []uint64
	var current []string
	var mu sync.Mutex
	var wg sync.WaitGroup
	err := p.withMembers(func(client *http.Client) error {
		ctx, cancel := context.WithTimeout(ctx, localTimeout)
		defer cancel()
		for _, address := range endpoints(hosts, restPort) {
			wg.Go(func() {
				var known restapi.Successions
				_ = getJSON(ctx, client, address, restapi.SuccessionsPath, &known) // the host may be lost
				mu.Lock()
				defer mu.Unlock()
				for _, s := range known.Successions {
					superseded = append(superseded, s.From.ClusterID)
				}
			})
		}
		wg.Wait()
		return nil
	})
	if err != nil || len(superseded) == 0 {
		return err
	}
	for _, host := range hosts {
		one := *p
		one.Hosts, one.memberHosts = []string{host}, nil
		wg.Go(func() {
			_ = one.withStore(func(store dcs.Store, _ *pki.Identity) error {
				ctx, cancel := context.WithTimeout(ctx, requestTimeout/2)
				defer cancel()
				snapshot, err := store.Load(ctx)
				mu.Lock()
				defer mu.Unlock()
				if err == nil && !slices.Contains(superseded, snapshot.ClusterID) {
					current = append(current, host)
				}
				return err
			})
		})
	}
	wg.Wait()
	if len(current) == 0 {
		return errhint.With(errors.New("--join: the cluster has continued in a new etcd, which this host cannot reach"),
			"check pghactl list on the leader, and use the token that pgha-agent init prints there")
	}
	p.Hosts, p.memberHosts = current, nil
	return nil
}
