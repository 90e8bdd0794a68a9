package history

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	maxDetail = 1500 // bytes; the agent's log has the complete text
	maxValue  = 200  // bytes of an action, or of the value of a key other than the configuration
)

// AuditRecord describes what a client did or tried to do. Its JSON form is documented output of pghactl.
type AuditRecord struct {
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	restapi.Change
}

func newAuditRecord(c restapi.Change) AuditRecord {
	return AuditRecord{ID: rand.Text()[:12], Time: time.Now().UTC().Truncate(time.Millisecond), Change: c}
}

// asLog returns a Log that holds only e, shortened.
func (e AuditRecord) asLog() Log {
	e.Action, e.Detail = safetext.Truncate(safetext.Line(e.Action), maxValue), safetext.Truncate(e.Detail, maxDetail)
	switch {
	case e.Outcome == restapi.OutcomeUnauthenticated:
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
	case "", restapi.OutcomeDone:
		severity, did = problem.Info, pastTense(e.Action)
	case restapi.OutcomeScheduled:
		severity, did = problem.Info, "scheduled a request to "+e.Action
	case restapi.OutcomeFailed:
		did += ", which failed"
	case restapi.OutcomeUnknown:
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
	return add(ctx, store, newAuditRecord(restapi.Change{Actor: actor, Action: action, Detail: detail}))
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
	e := newAuditRecord(restapi.Change{Actor: actor})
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
		return "cancel the scheduled switchover"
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
	value := config.RedactSetting(op.Key, string(op.Value))
	return "change the key " + op.Key + " to " + safetext.Truncate(value, maxValue)
}
