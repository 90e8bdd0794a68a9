package history

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	maxDetail = 1500 // bytes; the agent's log has the complete text
	maxValue  = 200  // bytes of an action, or of the value of a key other than the configuration
)

// AuditRecord describes what a client did or tried to do. Its JSON form is documented output of pghactl.
type AuditRecord struct {
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	api.Change
}

func newAuditRecord(c api.Change) AuditRecord {
	return AuditRecord{ID: rand.Text()[:12], Time: time.Now().UTC().Truncate(time.Millisecond), Change: c}
}

// asLog returns a Log that holds only e, shortened.
func (e AuditRecord) asLog() Log {
	e.Action, e.Detail = safetext.Truncate(safetext.Line(e.Action), maxValue), safetext.Truncate(e.Detail, maxDetail)
	switch {
	case e.Outcome == api.OutcomeUnauthenticated:
		return Log{Unauthenticated: []AuditRecord{e}}
	case e.Outcome.Rejected():
		return Log{Refusals: []AuditRecord{e}}
	}
	return Log{Changes: []AuditRecord{e}}
}

func (e AuditRecord) same(o AuditRecord) bool { return e.ID == o.ID }

func (e AuditRecord) event() Event {
	severity, did := problem.Warning, "tried to "+e.Action
	switch e.Outcome {
	case "", api.OutcomeDone:
		severity, did = problem.Info, pastTense(e.Action)
	case api.OutcomeScheduled:
		severity, did = problem.Info, "scheduled a request to "+e.Action
	case api.OutcomeFailed:
		did += ", which failed"
	case api.OutcomeUnknown:
		did += ", with an unknown result"
	default:
		did += ", and was refused"
	}
	origin := strings.TrimSpace(prefixed("via ", e.Via) + prefixed(" from ", e.From) + prefixed(" with ", e.Credential))
	notes := append(strings.Split(e.Detail, "\n"), origin)
	return Event{Time: e.Time, Severity: severity, Summary: e.Who() + " " + did, Notes: notes}
}

// pastTense conjugates the regular verb with which action begins.
func pastTense(action string) string {
	verb, rest, _ := strings.Cut(action, " ")
	if stem, ok := strings.CutSuffix(verb, "y"); ok {
		verb = stem + "i"
	}
	return strings.TrimSuffix(verb, "e") + "ed" + prefixed(" ", rest)
}

// Remote is a store that is reached through an agent, which records the writes itself.
type Remote interface{ RecordsWrites() }

// Record adds a change to the audit trail, for example with the action "rotate the token". Its author is the actor of
// ctx, or else the user of this process. detail must not contain secrets. Record takes at most 5 s, and its failure
// should be reported as a warning.
func Record(ctx context.Context, store storekey.Store, action, detail string) error {
	actor, ok := account.ActorOf(ctx)
	if !ok {
		actor = account.Local(os.Getenv, filepath.Base(os.Args[0]))
	}
	return add(ctx, store, newAuditRecord(api.Change{Actor: actor, Action: action, Detail: detail}))
}

func add(ctx context.Context, store storekey.Store, e AuditRecord) error {
	if _, ok := store.(Remote); ok {
		return nil
	}
	if err := write(context.WithoutCancel(ctx), store, e.asLog(), nil); err != nil {
		return fmt.Errorf("could not add the change to the audit trail: %w", err)
	}
	return nil
}

// AuditedStore records the writes whose context has an actor.
type AuditedStore struct {
	storekey.Store
	// Warn is called if a write has succeeded and its record has not.
	Warn func(error)
}

// Apply applies txn, and then records it.
func (s AuditedStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	actor, ok := account.ActorOf(ctx)
	if _, remote := s.Store.(Remote); !ok || remote {
		return s.Store.Apply(ctx, txn)
	}
	var before dcs.Snapshot
	next, changesConfig := configIn(txn)
	if changesConfig {
		var err error
		if before, err = s.Load(ctx); err != nil {
			return dcs.TxnResult{}, err
		}
	}
	res, err := s.Store.Apply(ctx, Attribute(txn, actor))
	if err != nil || !res.Done || len(txn.Then) == 0 {
		return res, err
	}
	e := newAuditRecord(api.Change{Actor: actor})
	e.Action, e.Detail = describe(txn)
	if changesConfig {
		old, _ := before.Get(dcs.KeyConfig)
		e = configRecord(actor, old.Value, dcs.KV{Value: next, ModRevision: res.Revision})
	}
	if err := add(ctx, s.Store, e); err != nil {
		s.Warn(err)
	}
	return res, nil
}

// describe returns the action of the first write in txn, and those of the others as the detail.
func describe(txn dcs.Txn) (action, detail string) {
	var lines []string
	for _, op := range txn.Then {
		lines = append(lines, safetext.Line(actionOf(op)))
	}
	return lines[0], strings.Join(lines[1:], "\n")
}

// actionOf derives the action from the write, because an agent also applies the writes of remote clients.
func actionOf(op dcs.Op) string {
	kv := dcs.KV{Key: op.Key, Value: op.Value}
	move, restore := dcs.DecodeFailover(kv), dcs.DecodeRestore(kv)
	switch {
	case op.Delete:
		return "delete the key " + op.Key
	case op.Key == dcs.KeyFailover && move.IsZero():
		return "cancel the pending switchover or failover"
	case op.Key == dcs.KeyFailover && move.IsSwitchover():
		return "request a switchover from " + move.Leader + prefixed(" to ", move.Candidate)
	case op.Key == dcs.KeyFailover:
		return "request a failover to " + move.Candidate
	case op.Key == dcs.KeySync && dcs.DecodeSync(kv).Waiver == election.WaiverRequest:
		return "allow commits without a standby"
	case op.Key == dcs.KeyRestore && restore.Phase == election.RestoreRequested:
		return "start a restore on " + restore.Member
	case op.Key == dcs.KeyRestore && restore.Phase == election.RestoreAbandoned:
		return "abandon the restore on " + restore.Member
	case op.Key == dcs.KeyRestore && restore.Accept:
		return "accept the restore on " + restore.Member
	case op.Key == dcs.KeyRestore:
		return "revoke the acceptance of the restore on " + restore.Member
	case strings.HasPrefix(op.Key, dcs.PrefixOperation):
		return "cancel operation " + strings.TrimLeft(path.Base(op.Key), "0")
	}
	value := redact.Setting(op.Key, string(op.Value))
	return "change the key " + op.Key + " to " + safetext.Truncate(value, maxValue)
}

// AuthorKey is written in the same transaction as the configuration. If their revisions differ, the configuration was
// last written by another program.
const AuthorKey storekey.Key[author] = "pgha/config_author"

type author struct {
	account.Actor
	// Replaced is the revision of the previous configuration, or zero if the write had no such condition.
	Replaced int64 `json:"replaced,omitempty"`
}

// configIn returns the configuration that txn writes, if any.
func configIn(txn dcs.Txn) ([]byte, bool) {
	for _, op := range txn.Then {
		if op.Key == dcs.KeyConfig && !op.Delete {
			return op.Value, true
		}
	}
	return nil, false
}

// Attribute returns txn with a write that names its author, if txn changes the configuration. The agents record the
// change when they observe it.
func Attribute(txn dcs.Txn, actor account.Actor) dcs.Txn {
	if _, ok := configIn(txn); !ok {
		return txn
	}
	a := author{Actor: actor}
	for _, c := range txn.If {
		if c.Key == dcs.KeyConfig && c.Kind == dcs.CmpModRevision {
			a.Replaced = c.Revision
		}
	}
	value, _ := json.Marshal(a) // strings and a number
	txn.Then = append(slices.Clone(txn.Then), dcs.Op{Key: string(AuthorKey), Value: value})
	return txn
}

// authorOf returns who replaced the configuration before with the one in s, or the zero value. A watch can skip
// revisions, and the difference then has several authors.
func authorOf(before dcs.KV, s dcs.Snapshot) account.Actor {
	now, _ := s.Get(dcs.KeyConfig)
	written, _ := s.Get(string(AuthorKey))
	a, _ := AuthorKey.In(s)
	if written.ModRevision != now.ModRevision || a.Replaced != 0 && a.Replaced != before.ModRevision {
		return account.Actor{}
	}
	return a.Actor
}

// configRecord returns the record of a change. All who observe it derive the same ID, so it is stored once.
func configRecord(actor account.Actor, before []byte, after dcs.KV) AuditRecord {
	e := newAuditRecord(api.Change{Actor: actor, Action: "change the configuration"})
	e.Detail = cmp.Or(difference(before, after.Value), "no difference")
	switch was, is := flatten(before)["pause"] == "true", flatten(after.Value)["pause"] == "true"; {
	case is && !was:
		e.Action = "pause automatic failover"
	case was && !is:
		e.Action = "resume automatic failover"
	}
	sum := sha256.Sum256([]byte(e.Detail))
	e.ID = fmt.Sprintf("config-%d-%x", after.ModRevision, sum[:3])
	return e
}

// difference returns a line for each setting that differs, without secrets.
func difference(before, after []byte) string {
	old, now := flatten(before), flatten(after)
	all := maps.Clone(old)
	maps.Copy(all, now)
	var lines []string
	for _, path := range slices.Sorted(maps.Keys(all)) {
		show := func(values map[string]string) string {
			if values[path] == "" {
				return "(not set)"
			}
			return redact.Setting(path, values[path])
		}
		if old[path] != now[path] {
			lines = append(lines, safetext.Line(path+": "+show(old)+" -> "+show(now)))
		}
	}
	return strings.Join(lines, "\n")
}

// flatten returns the scalar values of a JSON document by their paths, such as postgresql.pg_hba[0].
func flatten(raw []byte) map[string]string {
	values := map[string]string{}
	var walk func(path string, value any)
	walk = func(path string, value any) {
		switch v := value.(type) {
		case nil:
		case map[string]any:
			for key, child := range v {
				if strings.ContainsAny(key, `.["`) { // it must not share its path with a nested key
					key = fmt.Sprintf("%q", key)
				}
				walk(strings.TrimPrefix(path+"."+key, "."), child)
			}
		case []any:
			for i, child := range v {
				walk(fmt.Sprintf("%s[%d]", path, i), child)
			}
		default:
			values[path] = cmp.Or(fmt.Sprint(v), `""`)
		}
	}
	var doc any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	if len(raw) > 0 && decoder.Decode(&doc) != nil {
		return map[string]string{"(invalid JSON)": fmt.Sprintf("%d bytes", len(raw))}
	}
	walk("", doc)
	return values
}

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

func (t *trail) recordRequest(c api.Change) {
	e := newAuditRecord(c)
	if !e.Outcome.Rejected() { // the REST API logs its refusals
		t.write(e)
	}
	t.add(e.asLog())
}
