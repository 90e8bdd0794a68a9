package history

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// queueLength limits the waiting snapshots.
const queueLength = 256

// trail is an agent's part of the audit trail. It logs all changes, and stores the records of the requests that the
// agent serves and of the configuration changes that it observes.
type trail struct {
	*writer
	log       *zap.Logger
	snapshots chan dcs.Snapshot
	// The revisions that observe last saw.
	configRevision, trailRevision int64
}

func newTrail(w *writer, log *zap.Logger) *trail {
	return &trail{writer: w, log: log, snapshots: make(chan dcs.Snapshot, queueLength), configRevision: -1}
}

// observe queues s if it has a new configuration or new records.
func (t *trail) observe(s dcs.Snapshot) {
	conf, _ := s.Get(dcs.KeyConfig)
	events, _ := s.Get(string(Key))
	if conf.ModRevision == t.configRevision && events.ModRevision == t.trailRevision {
		return
	}
	select {
	case t.snapshots <- s:
		t.configRevision, t.trailRevision = conf.ModRevision, events.ModRevision
	default: // a later snapshot includes the difference
	}
}

func (t *trail) follow(ctx context.Context, env feature.Env) error {
	var before dcs.KV          // the last configuration, also while the key is missing
	var stored []AuditRecord   // nil before the first snapshot
	var observed []AuditRecord // the recent changes of the configuration
	for {
		var s dcs.Snapshot
		select {
		case <-ctx.Done():
			return nil
		case s = <-t.snapshots:
		}
		self, changes := env.Member.State().Name, Decode(s).Changes
		if now, ok := s.Get(dcs.KeyConfig); ok {
			if before.ModRevision != 0 && difference(before.Value, now.Value) != "" {
				observed = append(observed[max(0, len(observed)-queueLength):], t.configChanged(before, now, s, self))
			}
			before = now
		}
		for _, e := range changes {
			logged := e.Member == self || slices.ContainsFunc(stored, e.same) || slices.ContainsFunc(observed, e.same)
			if stored != nil && !logged {
				t.write(e)
			}
		}
		stored = changes
	}
}

// configChanged records a change that the member self has observed in s. A change without an author is left to the
// leader, because a member that was cut off sees all that it has missed as one such change.
func (t *trail) configChanged(before, now dcs.KV, s dcs.Snapshot, self string) AuditRecord {
	e := configRecord(authorOf(before, s), before.Value, now)
	t.write(e)
	leader, hasLeader := s.Get(dcs.KeyLeader)
	if e.Actor != (account.Actor{}) || !hasLeader || string(leader.Value) == self {
		t.add(e.asLog())
	}
	return e
}

func (t *trail) write(e AuditRecord) {
	t.log.Info("audit: cluster changed", zap.String("who", e.Who()), zap.String("from", e.From),
		zap.String("credential", e.Credential), zap.String("claimed_user", e.ClaimedUser),
		zap.String("via", e.Via), zap.String("action", e.Action), zap.String("detail", e.Detail),
		zap.String("served_by", e.Member), zap.String("outcome", string(e.Outcome)), zap.String("id", e.ID))
}

func (t *trail) recordRequest(c restapi.Change) {
	e := newAuditRecord(c)
	if !e.Outcome.Rejected() { // the REST API logs its refusals
		t.write(e)
	}
	t.add(e.asLog())
}
