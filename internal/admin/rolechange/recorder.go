package rolechange

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// pollInterval is the resolution of the end of an outage. Polling lasts only while a promotion does.
	pollInterval = 5 * time.Millisecond
	storeTimeout = 5 * time.Second // for one attempt to store a record
	storeRetry   = time.Second
	// storeAttempts bounds the time for which a store that rejects writes is retried.
	storeAttempts = 60
)

// Store is the part of the consensus store that a Recorder uses.
type Store interface {
	Load(ctx context.Context) (dcs.Snapshot, error)
	Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error)
}

// Server is the local PostgreSQL server, as last observed.
type Server interface {
	// Now returns the time on the clock of the decisions that the Tracker observes.
	Now() election.Instant
	// LeaderUntil returns the time until which the member passes the leader's health check.
	LeaderUntil() election.Instant
	// Promotion returns the server's timeline, and the commit time of the last transaction that it replayed as a
	// standby, which is zero if there was none. held is false if the member has no leader lease.
	Promotion() (timeline election.Timeline, lastCommit time.Time, held bool)
	// Sample returns the current evidence on whether the server accepts writes.
	Sample() Sample
	// NextObservation returns a channel that is closed when the server has next been observed.
	NextObservation() <-chan struct{}
}

// Recorder completes, logs, exports and stores the changes that a Tracker finds.
type Recorder struct {
	tracker   *Tracker
	server    Server
	store     Store
	durations *prometheus.HistogramVec
	unsaved   chan Interruption
}

// Register adds the services that record role changes and interruptions, and the metric.
func Register(host *feature.Host, tracker *Tracker, server Server) {
	r := NewRecorder(tracker, server, host.Store)
	host.AddService(r.Service())
	host.AddService(feature.Service{Name: "interruption monitor", Run: r.monitor})
	host.AddService(feature.Service{Name: "interruption records", Run: r.saveInterruptions})
	host.AddService(feature.Service{Name: "unprotected period records", Run: r.saveProtection})
	host.Metrics.MustRegister(r.Collector())
}

// NewRecorder returns a Recorder that is not registered with an agent.
func NewRecorder(tracker *Tracker, server Server, store Store) *Recorder {
	return &Recorder{
		tracker: tracker, server: server, store: store, durations: newDurations(),
		unsaved: make(chan Interruption, MaxInterruptions),
	}
}

// Collector returns the histogram of the durations.
func (r *Recorder) Collector() prometheus.Collector { return r.durations }

// Service returns the service that records the changes.
func (r *Recorder) Service() feature.Service {
	return feature.Service{Name: "role change records", Run: func(ctx context.Context, env feature.Env) error {
		for {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case c := <-r.tracker.changes:
				if record, ok := r.complete(ctx, c); ok {
					r.report(env.Log, record)
					r.save(ctx, env.Log, record)
				}
			}
		}
	}}
}

// complete waits until the member passes the leader's health check. ok is false if it loses the leader lease first.
func (r *Recorder) complete(ctx context.Context, c change) (_ Record, ok bool) {
	for begin := time.Now(); r.server.LeaderUntil() <= r.server.Now(); {
		// A promotion that takes long needs no resolution of milliseconds.
		interval := min(max(pollInterval, time.Since(begin)/200), time.Second)
		if _, _, held := r.server.Promotion(); !held || !wait.Sleep(ctx, interval) {
			return Record{}, false
		}
	}
	end, wall := r.server.Now(), time.Now()
	timeline, commitTime, _ := r.server.Promotion()
	var lastCommit election.Instant
	if !commitTime.IsZero() {
		lastCommit = end - wall.Sub(commitTime)
	}
	c.Time = wall.UTC().Truncate(time.Millisecond)
	c.Timeline = uint32(timeline)
	c.Phases = c.phases(lastCommit, end)
	return c.Record, true
}

func (r *Recorder) report(log *zap.Logger, record Record) {
	total := record.Phases.Total()
	r.durations.WithLabelValues(string(record.Cause), "total").Observe(total.Seconds())
	fields := []zap.Field{zap.String("cause", string(record.Cause)), zap.Duration("outage", total)}
	for _, phase := range record.Phases.List() {
		r.durations.WithLabelValues(string(record.Cause), phase.Name).Observe(phase.Duration.Seconds())
		fields = append(fields, zap.Duration(phase.Name, phase.Duration))
	}
	fields = append(fields, zap.String("data_loss", record.LossText()), zap.String("rule", record.Rule))
	if record.Requester != "" {
		fields = append(fields, zap.String("requester", record.Requester))
	}
	if record.Detail != "" {
		fields = append(fields, zap.String("detail", record.Detail))
	}
	level := zap.WarnLevel
	if record.Cause.Planned() {
		level = zap.InfoLevel
	}
	// Unlike other messages, this one is not constant: it is the line that an operator reads first. Its prefix is.
	log.Log(level, record.Summary(), fields...)
}

func (r *Recorder) save(ctx context.Context, log *zap.Logger, record Record) {
	for attempt := 1; ; attempt++ {
		err := r.trySave(ctx, record)
		if err == nil {
			return
		}
		if attempt == storeAttempts || !wait.Sleep(ctx, storeRetry) {
			log.Warn("could not store the role change; pghactl history will not show it", zap.Error(err))
			return
		}
	}
}

func (r *Recorder) trySave(ctx context.Context, record entry) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snapshot, err := r.store.Load(ctx)
	if err != nil {
		return err
	}
	if _, exists := snapshot.Get(dcs.KeyInitialize); !exists {
		return errors.New("the cluster was removed from the consensus store")
	}
	txn, needed, err := record.appendTxn(snapshot)
	if !needed {
		return err
	}
	result, err := r.store.Apply(ctx, txn)
	if err == nil && !result.Done {
		return errors.New("another member changed the records at the same time")
	}
	return err
}
