package agentcmd

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// timedStore measures the store requests that the lease and a failover depend on.
type timedStore struct {
	dcs.Store
	read, write, renew prometheus.Observer
}

func newTimedStore(store dcs.Store, registry prometheus.Registerer) timedStore {
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "pgha_dcs_request_duration_seconds",
		Help:    "Duration of the agent's requests to the consensus store, including failed ones.",
		Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5},
	}, []string{"request"})
	registry.MustRegister(durations)
	return timedStore{
		store, durations.WithLabelValues("read"), durations.WithLabelValues("write"),
		durations.WithLabelValues("renew"),
	}
}

func observeSince(o prometheus.Observer, start time.Time) { o.Observe(time.Since(start).Seconds()) }

func (s timedStore) Load(ctx context.Context) (dcs.Snapshot, error) {
	defer observeSince(s.read, time.Now())
	return s.Store.Load(ctx)
}

func (s timedStore) Prove(ctx context.Context) (dcs.Proof, error) {
	defer observeSince(s.read, time.Now())
	return s.Store.Prove(ctx)
}

func (s timedStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	defer observeSince(s.write, time.Now())
	return s.Store.Apply(ctx, txn)
}

func (s timedStore) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	defer observeSince(s.renew, time.Now())
	return s.Store.KeepAlive(ctx, id)
}
