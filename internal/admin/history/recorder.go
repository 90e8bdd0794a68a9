package history

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// pollInterval is the resolution of the end of an outage. Polling lasts only while a promotion does.
const pollInterval = 5 * time.Millisecond

// Server is the local PostgreSQL server, as last observed.
type Server interface {
	// Now returns the time on the clock of the decisions that the Tracker observes.
	Now() election.Instant
	// LeaderUntil returns the time until which the member passes the leader's health check.
	LeaderUntil() election.Instant
	// Promotion returns the server's timeline, and the commit time of the last transaction that it replayed as a
	// standby, which is zero if there was none. held is false if the member has no leader lease.
	Promotion() (timeline pgstate.Timeline, lastCommit time.Time, held bool)
	// Sample returns the current evidence on whether the server accepts writes.
	Sample() Sample
	// NextObservation returns a channel that is closed when the server has next been observed.
	NextObservation() <-chan struct{}
}

// recorder completes, logs and exports the role changes and interruptions of the local member.
type recorder struct {
	*writer
	tracker   *Tracker
	server    Server
	durations *prometheus.HistogramVec
}

// Register adds the services that record events, and the metric. The agent must pass each snapshot to observe, which
// never blocks and must not be called concurrently.
func Register(host *feature.Host, tracker *Tracker, server Server) (observe func(dcs.Snapshot)) {
	w := newWriter(tracker.protections)
	r := &recorder{writer: w, tracker: tracker, server: server, durations: newDurations()}
	t := newTrail(w, host.Log)
	host.REST.OnChange(t.recordRequest)
	host.AddService(feature.Service{Name: "role change monitor", Run: r.recordRoleChanges})
	host.AddService(feature.Service{Name: "interruption monitor", Run: r.recordInterruptions})
	host.AddService(feature.Service{Name: "audit log", Run: t.follow})
	host.AddService(feature.Service{Name: "history writer", Run: w.run})
	host.Metrics.MustRegister(r.durations)
	return t.observe
}

func (r *recorder) recordRoleChanges(ctx context.Context, env feature.Env) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case c := <-r.tracker.changes:
			if record, ok := r.complete(ctx, c); ok {
				r.report(env.Log, record)
				r.add(Log{RoleChanges: []RoleChange{record}})
			}
		}
	}
}

// complete waits until the member passes the leader's health check. ok is false if it loses the leader lease first.
func (r *recorder) complete(ctx context.Context, c change) (_ RoleChange, ok bool) {
	for begin := time.Now(); r.server.LeaderUntil() <= r.server.Now(); {
		// A promotion that takes long needs no resolution of milliseconds.
		interval := min(max(pollInterval, time.Since(begin)/200), time.Second)
		if _, _, held := r.server.Promotion(); !held || !wait.Sleep(ctx, interval) {
			return RoleChange{}, false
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
	c.measure(lastCommit, end)
	return c.RoleChange, true
}

func (r *recorder) report(log *zap.Logger, record RoleChange) {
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
	// Only the beginning of this message is constant, because it is the line that an operator reads first.
	log.Log(level, record.Summary(), fields...)
}

// recordInterruptions runs when the agent has observed its server or published its state, so it does not wake an idle
// agent.
func (r *recorder) recordInterruptions(ctx context.Context, env feature.Env) error {
	var d detector
	for {
		changed, observed := env.Changed(), r.server.NextObservation()
		if i := d.observe(r.server.Sample(), r.tracker.takeDecisions()); i != nil {
			i.Member = env.Member.State().Name
			env.Log.Info("writes were interrupted without a change of the leader", zap.String("cause", string(i.Cause)),
				zap.String("duration", i.DurationText()), zap.String("detail", i.Detail))
			r.add(Log{Interruptions: []Interruption{*i}})
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-observed:
		}
	}
}

func newDurations() *prometheus.HistogramVec {
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "pgha_role_change_duration_seconds",
		Help:    "Time without writes in the role changes that made this member the leader, by cause and phase.",
		Buckets: []float64{.1, .25, .5, 1, 2.5, 5, 15, 60},
	}, []string{"cause", "phase"})
	for _, cause := range Causes() { // increase() misses the first observation of a new series
		durations.WithLabelValues(string(cause), "total")
		for _, phase := range (Phases{}).List() {
			durations.WithLabelValues(string(cause), phase.Name)
		}
	}
	return durations
}
