package audit

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	queueLength = 256
	// leaderWait is how long a record waits for a leader, so that its write does not compete with a failover.
	leaderWait = 10 * time.Second
	// saveInterval separates an agent's writes, each of which adds the whole trail to the store's history.
	saveInterval = 3 * time.Second
)

// Trail is an agent's part of the audit trail. It logs all records, and stores those of the requests that the agent
// serves and of the configuration changes that it observes.
type Trail struct {
	log       *zap.Logger
	snapshots chan dcs.Snapshot
	unsaved   chan Entry
	// The revisions that Observe last saw.
	configRevision, trailRevision int64

	mu     sync.Mutex
	logged []string // IDs of the recent records
}

// Register starts the audit trail. The agent must pass each snapshot to Observe of the result.
func Register(host *feature.Host) *Trail {
	t := newTrail(host.Log)
	host.REST.OnChange(func(c restapi.Change) {
		e := newEntry(c.Actor, c.Request, c.Detail)
		e.Member, e.Outcome = host.Member.State().Name, string(c.Outcome)
		t.record(e)
	})
	host.AddService(feature.Service{Name: "audit log", Run: t.follow})
	host.AddService(feature.Service{Name: "audit trail", Run: t.save})
	return t
}

func newTrail(log *zap.Logger) *Trail {
	return &Trail{
		log: log, snapshots: make(chan dcs.Snapshot, queueLength), unsaved: make(chan Entry, queueLength),
		configRevision: -1,
	}
}

// Observe queues s if it has a new configuration or new records. It never blocks, and must not be called concurrently.
func (t *Trail) Observe(s dcs.Snapshot) {
	conf, _ := s.Get(dcs.KeyConfig)
	trail, _ := s.Get(string(Key))
	if conf.ModRevision == t.configRevision && trail.ModRevision == t.trailRevision {
		return
	}
	select {
	case t.snapshots <- s:
		t.configRevision, t.trailRevision = conf.ModRevision, trail.ModRevision
	default: // a later snapshot includes the difference
	}
}

func (t *Trail) follow(ctx context.Context, env feature.Env) error {
	var before dcs.KV // the last configuration, also while the key is missing
	for first := true; ; first = false {
		var s dcs.Snapshot
		select {
		case <-ctx.Done():
			return nil
		case s = <-t.snapshots:
		}
		if now, ok := s.Get(dcs.KeyConfig); ok {
			if before.ModRevision != 0 && difference(before.Value, now.Value) != "" {
				t.configChanged(before, now, s, env.Member.State().Name)
			}
			before = now
		}
		for _, e := range Entries(s) {
			if t.isNew(e) && !first {
				t.write(e)
			}
		}
	}
}

// configChanged records a change that the member self has observed in s. A change without an author is left to the
// leader, because a member that was cut off sees all that it has missed as one such change.
func (t *Trail) configChanged(before, now dcs.KV, s dcs.Snapshot, self string) {
	e := configEntry(authorOf(before, s), before.Value, now)
	leader, hasLeader := s.Get(dcs.KeyLeader)
	if e.Actor != (account.Actor{}) || !hasLeader || string(leader.Value) == self {
		t.record(e)
	} else if t.isNew(e) {
		t.write(e)
	}
}

func (t *Trail) isNew(e Entry) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.logged, e.ID)
	if i >= 0 {
		t.logged = slices.Delete(t.logged, i, i+1)
	}
	t.logged = append(t.logged[max(0, len(t.logged)-queueLength-maxEntries):], e.ID)
	return i < 0
}

func (t *Trail) write(e Entry) {
	t.log.Info("audit: cluster changed", zap.String("who", e.Who()), zap.String("from", e.From),
		zap.String("via", e.Via), zap.String("action", e.Action), zap.String("detail", e.Detail),
		zap.String("served_by", e.Member), zap.String("outcome", e.Outcome), zap.String("id", e.ID))
}

// record logs e, and queues it for the store. It never blocks.
func (t *Trail) record(e Entry) {
	if !t.isNew(e) {
		return
	}
	t.write(e)
	select {
	case t.unsaved <- e:
	default:
		t.log.Warn("could not add the change to the audit trail: too many records are waiting", zap.String("id", e.ID))
	}
}

func (t *Trail) save(ctx context.Context, env feature.Env) error {
	for {
		var batch []Entry
		select {
		case <-ctx.Done():
			return nil
		case e := <-t.unsaved:
			batch = append(batch, e)
		}
		waiting, cancel := context.WithTimeout(ctx, leaderWait)
		env.Await(waiting, func() bool { return env.Member.State().Leader != "" })
		cancel()
		for range len(t.unsaved) {
			batch = append(batch, <-t.unsaved)
		}
		backoff := wait.Backoff{Min: time.Second, Max: time.Minute}
		for err := add(ctx, env.Store, batch...); err != nil && ctx.Err() == nil; err = add(ctx, env.Store, batch...) {
			t.log.Warn("could not store audit records; retrying", zap.Int("records", len(batch)), zap.Error(err))
			wait.Sleep(ctx, backoff.Next())
		}
		wait.Sleep(ctx, saveInterval)
	}
}
