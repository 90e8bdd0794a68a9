// Package rolechange records each change of the leader: its cause, how long each phase took, and what data was lost.
//
// A Tracker follows the decisions of the local member in memory. When that member has become the leader and accepts
// writes, a Recorder logs the change, exports it as a metric and stores it. No decision depends on a record, and no
// failover waits for one. The Recorder also stores each Interruption after which the same member leads.
package rolechange

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/dcs"
)

// MaxRecords is the number of records that are kept.
const MaxRecords = 100

// Cause is the reason for a role change or an interruption.
type Cause string

// The causes of a role change.
const (
	Switchover     Cause = "switchover"      // requested, with a clean shutdown of the old leader
	ManualFailover Cause = "manual_failover" // forced by an operator
	LeaderLost     Cause = "leader_lost"     // the old leader stopped responding, or its key disappeared
	LeaderStopped  Cause = "leader_stopped"  // the old leader's agent was stopped
	LeaderResigned Cause = "leader_resigned" // the old leader released its key because of a fault
	Restore        Cause = "restore"         // a point-in-time recovery was accepted
)

// Causes returns all causes of a role change.
func Causes() []Cause {
	return []Cause{Switchover, ManualFailover, LeaderLost, LeaderStopped, LeaderResigned, Restore}
}

// Planned reports whether the change was routine, as opposed to an incident.
func (c Cause) Planned() bool {
	return c == Switchover || c == LeaderStopped || c == Restore || c == Restart
}

// Record describes one change of the leader. Its JSON form is stored in etcd, and is documented output of pghactl.
type Record struct {
	// Epoch is the leader epoch that began with this change.
	Epoch uint64 `json:"epoch"`
	// Time is when the new leader began to accept writes, in UTC.
	Time         time.Time `json:"time"`
	From         string    `json:"from"`
	To           string    `json:"to"`
	FromTimeline uint32    `json:"from_timeline"`
	Timeline     uint32    `json:"timeline"`
	Cause        Cause     `json:"cause"`
	// Detail adds to Cause, for example why the old leader resigned.
	Detail string `json:"detail,omitempty"`
	// Rule is the ID of the rule by which To became the leader.
	Rule string `json:"rule"`
	// Requester identifies who requested a switchover or manual failover. The client supplies part of it.
	Requester string `json:"requester,omitempty"`
	Phases    Phases `json:"phases"`
	// Lossless is true if the new leader is proven to have every commit of the old one: it has the old leader's
	// shutdown checkpoint, or the old leader has rejoined without discarding a transaction. Decode adds the latter.
	Lossless bool `json:"lossless"`
	// LagBytes is the amount of WAL that the old leader had published and the new one lacked.
	LagBytes uint64 `json:"lag_bytes,omitempty"`
	// Lost lists the WAL that members discarded when they rejoined. It is stored separately, and added by Decode.
	Lost []dcs.Loss `json:"lost,omitempty"`
}

// Phases divides the time without writes. Each phase begins when the previous one ends.
type Phases struct {
	// DetectMS lasts from the old leader's last commit until its failure was noticed.
	DetectMS int64 `json:"detect_ms"`
	// FenceMS lasts until the old leader was proven unable to commit.
	FenceMS int64 `json:"fence_ms"`
	// ElectMS lasts until the new leader held the leader key.
	ElectMS int64 `json:"elect_ms"`
	// PromoteMS lasts until the new leader passed its health check.
	PromoteMS int64 `json:"promote_ms"`
}

// Phase is the name and duration of one phase.
type Phase struct {
	Name     string
	Duration time.Duration
}

// List returns the phases in order.
func (p Phases) List() []Phase {
	ms := func(n int64) time.Duration { return time.Duration(n) * time.Millisecond }
	return []Phase{
		{"detect", ms(p.DetectMS)}, {"fence", ms(p.FenceMS)}, {"elect", ms(p.ElectMS)}, {"promote", ms(p.PromoteMS)},
	}
}

// Total returns the time without writes.
func (p Phases) Total() time.Duration {
	return time.Duration(p.DetectMS+p.FenceMS+p.ElectMS+p.PromoteMS) * time.Millisecond
}

// Kind returns "switchover" for a planned change, and otherwise "failover".
func (r Record) Kind() string {
	if r.Cause.Planned() {
		return "switchover"
	}
	return "failover"
}

// Summary describes the change in one line, such as "failover: leader b lost, a promoted, timeline 2 -> 3".
func (r Record) Summary() string {
	kind, what := r.Kind(), "replaced"
	switch r.Cause {
	case Switchover:
		what = "stepped down"
	case ManualFailover:
		what = "replaced on request"
	case LeaderLost:
		what = "lost"
	case LeaderStopped:
		what = "shut down"
	case LeaderResigned:
		what = "resigned"
	case Restore:
		kind = "restore"
	default:
	}
	if r.Timeline == r.FromTimeline { // the leader of a standby cluster is not promoted
		return fmt.Sprintf("%s: leader %s %s, %s took over, timeline %d", kind, r.From, what, r.To, r.Timeline)
	}
	return fmt.Sprintf("%s: leader %s %s, %s promoted, timeline %d -> %d",
		kind, r.From, what, r.To, r.FromTimeline, r.Timeline)
}

// quorumRule begins the names of the rules of a quorum failover.
const quorumRule = "freeze.acquire"

// ByQuorum reports whether the voters elected the new leader. It then has every commit that a synchronous standby
// confirmed, but not necessarily those whose wait was canceled or skipped.
func (r Record) ByQuorum() bool { return strings.HasPrefix(r.Rule, quorumRule) }

// Discarded returns the number of transactions that members are known to have discarded. exact is true if the old
// leader has counted all of its own.
func (r Record) Discarded() (transactions int, exact bool) {
	for _, l := range r.Lost {
		transactions = max(transactions, l.Transactions) // several members may have held the same ones
		// An old leader that lacks WAL which it had published cannot count it.
		exact = exact || l.Member == r.From && !l.AtLeast && uint64(l.Bytes) >= r.LagBytes
	}
	return transactions, exact
}

// LossText describes the data loss as far as there is evidence. After a failover it is "unknown" until the old leader
// rejoins.
func (r Record) LossText() string {
	n, exact := r.Discarded()
	count := english.Plural(n, "transaction", "")
	switch {
	case n > 0 && exact:
		return count
	case n > 0:
		return "at least " + count
	case r.Lossless, exact:
		return "none"
	case r.LagBytes > 0:
		return "at least " + humanize.IBytes(r.LagBytes) + " of WAL"
	}
	return "unknown"
}

// LossNote explains LossText after a quorum failover, or returns "".
func (r Record) LossNote() string {
	if !r.ByQuorum() || r.Lossless {
		return ""
	}
	return "a quorum failover keeps every commit that the synchronous standbys confirmed"
}

// Decode returns the valid records in s, oldest first.
func Decode(s dcs.Snapshot) []Record {
	losses := dcs.DecodeLosses(s)
	records := []Record{}
	for _, raw := range stored(s, dcs.KeyRoleChanges) {
		var r Record
		if json.Unmarshal(raw, &r) != nil || r.To == "" {
			continue
		}
		for _, l := range losses {
			if uint32(l.Timeline) == r.FromTimeline && r.Timeline != r.FromTimeline {
				r.Lost = append(r.Lost, l)
			}
		}
		n, exact := r.Discarded()
		r.Lossless = n == 0 && (r.Lossless || exact)
		records = append(records, r)
	}
	return records
}

// stored returns the records undecoded, so that a rewrite keeps the fields of newer versions.
func stored(s dcs.Snapshot, key string) []json.RawMessage {
	kv, _ := s.Get(key)
	var list []json.RawMessage
	if json.Unmarshal(kv.Value, &list) != nil {
		return nil
	}
	return list
}

// entry is a Record, an Interruption or a protection.
type entry interface {
	appendTxn(s dcs.Snapshot) (txn dcs.Txn, ok bool, err error)
}

// appendTxn returns the transaction that adds r to the records in s and drops the oldest beyond MaxRecords. ok is false
// if s already has r, for example after a write whose response was lost.
func (r Record) appendTxn(s dcs.Snapshot) (txn dcs.Txn, ok bool, err error) {
	if slices.ContainsFunc(Decode(s), func(o Record) bool { return o.Epoch == r.Epoch && o.Time.Equal(r.Time) }) {
		return txn, false, nil
	}
	return appendTo(s, dcs.KeyRoleChanges, r, MaxRecords)
}

func appendTo(s dcs.Snapshot, key string, e entry, limit int) (txn dcs.Txn, ok bool, err error) {
	raw, err := json.Marshal(e)
	if err != nil {
		return txn, false, err
	}
	list := append(stored(s, key), raw)
	value, err := json.Marshal(list[max(0, len(list)-limit):])
	kv, _ := s.Get(key)
	return dcs.Txn{
		If:   []dcs.Cmp{{Key: key, Kind: dcs.CmpModRevision, Revision: kv.ModRevision}},
		Then: []dcs.Op{{Key: key, Value: value}},
	}, err == nil, err
}
