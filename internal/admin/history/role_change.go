package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
)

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

func (c Cause) severity() problem.Severity {
	if c.Planned() {
		return problem.Info
	}
	return problem.Warning
}

// Bound is how a recorded time without writes relates to the real one. It is empty if the time was measured.
type Bound string

// The bounds of an outage whose start the new leader did not observe, as after a cold boot.
const (
	AtMost  Bound = "at most"  // from the last replayed commit, after which the cluster may have been idle
	AtLeast Bound = "at least" // from the agent's first observation
)

// RoleChange describes one change of the leader. Its JSON form is documented output of pghactl.
type RoleChange struct {
	// Epoch is the leader epoch that began with this change.
	Epoch uint64 `json:"epoch"`
	// Time is when the new leader began to accept writes, in UTC.
	Time         time.Time `json:"time"`
	From         string    `json:"from"`
	To           string    `json:"to"`
	FromTimeline uint32    `json:"from_timeline"`
	Timeline     uint32    `json:"timeline"`
	Cause        Cause     `json:"cause"`
	// SystemID identifies the database that the timelines belong to. A major upgrade makes their numbers repeat.
	SystemID string `json:"system_id,omitempty"`
	// Detail adds to Cause, for example why the old leader resigned.
	Detail string `json:"detail,omitempty"`
	// Rule is the ID of the rule by which To became the leader.
	Rule string `json:"rule"`
	// Requester identifies who requested a switchover or manual failover. The client supplies part of it.
	Requester string `json:"requester,omitempty"`
	Phases    Phases `json:"phases"`
	Bound     Bound  `json:"bound,omitempty"`
	// Slots names the slots of consumers that existed at the change. If there were too many, it holds only "*".
	Slots []string `json:"slots,omitempty"`
	// LostSlots names the logical slots whose consumers could not continue on the new leader.
	LostSlots []string `json:"lost_slots,omitempty"`
	// Lossless is true if the new leader is proven to have every commit of the old one: it has the old leader's
	// shutdown checkpoint, or the old leader has rejoined without discarding a transaction. Decode adds the latter.
	Lossless bool `json:"lossless"`
	// Unproven is true if the election relied on a restarted standby, which may have lost commits, and went ahead
	// without the old leader's WAL position.
	Unproven bool `json:"unproven,omitempty"`
	// LagBytes is the amount of WAL that the old leader had published and the new one lacked.
	LagBytes uint64 `json:"lag_bytes,omitempty"`
	// Lost lists the WAL that members discarded when they rejoined. It is stored separately, and added by Decode.
	Lost []Loss `json:"lost,omitempty"`
	// Unprotected is true if the change ended an unprotected period. Decode adds it.
	Unprotected bool `json:"unprotected,omitempty"`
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

// OutageText returns the time without writes, such as "3.2s" or "at most 14s".
func (r RoleChange) OutageText() string {
	return strings.TrimSpace(string(r.Bound) + " " + r.Phases.Total().String())
}

// HadSlot reports whether the named slot may have existed at the change.
func (r RoleChange) HadSlot(name string) bool {
	return slices.Contains(r.Slots, name) || slices.Contains(r.Slots, "*")
}

// Kind returns "switchover" for a planned change, and otherwise "failover".
func (r RoleChange) Kind() string {
	if r.Cause.Planned() {
		return "switchover"
	}
	return "failover"
}

// Summary describes the change in one line, such as "failover: leader b lost, a promoted, timeline 2 -> 3".
func (r RoleChange) Summary() string {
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

// ByQuorum reports whether the votes prove that the new leader has every commit that a synchronous standby
// confirmed, but not necessarily those whose wait was canceled or skipped.
func (r RoleChange) ByQuorum() bool { return strings.HasPrefix(r.Rule, quorumRule) && !r.Unproven }

// Discarded returns the number of transactions that members are known to have discarded. exact is true if the old
// leader has counted all of its own.
func (r RoleChange) Discarded() (transactions int, exact bool) {
	for _, l := range r.Lost {
		transactions = max(transactions, l.Transactions) // several members may have held the same ones
		// An old leader that lacks WAL which it had published cannot count it.
		exact = exact || l.Member == r.From && !l.AtLeast && uint64(l.Bytes) >= r.LagBytes
	}
	return transactions, exact
}

// onlyUnconfirmed reports whether the discarded commits were still waiting for a standby: the votes prove that none
// was confirmed, and the old leader has reported that its commits had to wait for that.
func (r RoleChange) onlyUnconfirmed() bool {
	return r.ByQuorum() && !r.Unprotected &&
		slices.ContainsFunc(r.Lost, func(l Loss) bool { return l.Member == r.From && l.Awaited })
}

// LossText describes the loss of acknowledged commits and of logical slots as far as there is evidence.
func (r RoleChange) LossText() string {
	commits := r.lostCommits()
	if len(r.LostSlots) == 0 {
		return commits
	}
	slots := english.PluralWord(len(r.LostSlots), "logical slot", "") + " " + strings.Join(r.LostSlots, ", ")
	if commits == "none" {
		return slots
	}
	return slots + "; commits: " + commits
}

// lostCommits describes the loss of acknowledged commits. After a failover it is "unknown" until the old leader rejoins.
func (r RoleChange) lostCommits() string {
	n, exact := r.Discarded()
	count := english.Plural(n, "transaction", "")
	switch {
	case r.onlyUnconfirmed():
		return "none"
	case r.Unproven && !r.Lossless: // no member can show whether the discarded commits were acknowledged
		return "unknown"
	case n > 0 && exact:
		return count
	case n > 0:
		return "at least " + count
	case r.Lossless, exact:
		return "none"
	case r.LagBytes > 0 && !r.ByQuorum(): // the WAL that the voters lacked was not confirmed
		return "at least " + humanize.IBytes(r.LagBytes) + " of WAL"
	}
	return "unknown"
}

// LossNote explains LossText after a quorum failover, or returns "".
func (r RoleChange) LossNote() string {
	switch {
	case r.Unproven && !r.Lossless:
		return "the election relied on a restarted standby and went ahead without " + r.From + "; if " + r.From +
			" has further commits, it preserves its data directory when it rejoins"
	case !r.ByQuorum() || r.Lossless:
		return ""
	case r.onlyUnconfirmed():
		return r.From + " discarded only unconfirmed commits; no client saw them succeed, unless it " +
			"lowered synchronous_commit in its session"
	}
	return "a quorum failover keeps every commit that the synchronous standbys confirmed"
}

// Ended reports whether the change ended a timeline of the database with the given system identifier.
func (r RoleChange) Ended(systemID string, timeline pgstate.Timeline) bool {
	return r.SystemID == systemID && r.FromTimeline == uint32(timeline) && r.Timeline != r.FromTimeline
}

// SystemID returns the system identifier for the records of a member: that of its data, or else the cluster's.
func SystemID(v *election.View) string {
	return cmp.Or(v.Local.SystemID, v.Store.Cluster.Initialize.SystemID)
}

func (r *RoleChange) addEvidence(losses []Loss, periods []Unprotected) {
	for _, l := range losses {
		if r.Ended(l.SystemID, l.Timeline) {
			r.Lost = append(r.Lost, l)
		}
	}
	n, exact := r.Discarded()
	r.Lossless = n == 0 && (r.Lossless || exact)
	r.Unprotected = slices.ContainsFunc(periods, func(u Unprotected) bool {
		sameTimeline := u.SystemID == r.SystemID && uint32(u.Timeline) == r.FromTimeline
		return sameTimeline && (u.EndedBy == "" || u.EndedBy == EndedByLeader)
	})
}

func (r RoleChange) same(o RoleChange) bool { return r.Epoch == o.Epoch && r.Time.Equal(o.Time) }

func (r RoleChange) event() Event {
	var phases []string
	for _, p := range r.Phases.List() {
		phases = append(phases, p.Name+" "+p.Duration.String())
	}
	e := Event{Time: r.Time, Severity: r.Cause.severity(), RoleChange: &r}
	e.Summary = fmt.Sprintf("%s: %s -> %s, %s without writes, data loss: %s",
		strings.ReplaceAll(string(r.Cause), "_", " "), r.From, r.To, r.OutageText(), r.LossText())
	e.Notes = []string{
		fmt.Sprintf("%s; timeline %d -> %d; rule %s", strings.Join(phases, ", "), r.FromTimeline, r.Timeline, r.Rule),
		prefixed("requested by ", r.Requester), r.Detail, r.LossNote(),
	}
	if len(r.LostSlots) > 0 {
		e.Notes = append(e.Notes, "the consumer of a lost slot misses changes even if it creates the slot again: "+
			"resynchronize it")
	}
	if n, _ := r.Discarded(); n > 0 && !r.onlyUnconfirmed() || len(r.LostSlots) > 0 {
		e.Severity = problem.Critical
	}
	return e
}

// unrecorded returns the role changes that must have happened between the recorded ones. Only the new leader records a
// change, and it may fail first. If its timeline has survived, the timeline history shows the change instead.
func unrecorded(changes []RoleChange) (events []Event) {
	changes = slices.SortedStableFunc(slices.Values(changes), func(a, b RoleChange) int { return a.Time.Compare(b.Time) })
	for i := 1; i < len(changes); i++ {
		last, next := changes[i-1], changes[i]
		if last.To != next.From && last.SystemID == next.SystemID && last.Timeline == next.FromTimeline {
			events = append(events, Event{
				Time: next.Time, Severity: problem.Warning,
				Summary: fmt.Sprintf("earlier role change: %s -> %s, time and cause unknown", last.To, next.From),
				Notes:   []string{next.From + " did not record it, as happens when a leader fails right after its promotion"},
			})
		}
	}
	return events
}

// Loss describes WAL that a member discarded because the leader's history does not contain it. A former primary
// that had no such WAL records zero bytes.
type Loss struct {
	Time   time.Time `json:"time"`
	Member string    `json:"member"`
	// SystemID is as in RoleChange.
	SystemID string `json:"system_id,omitempty"`
	// Timeline is the last timeline that the two histories share.
	Timeline pgstate.Timeline `json:"timeline"`
	Bytes    int64            `json:"bytes"`
	// Transactions is the number of commits in that WAL. AtLeast is true if some of the WAL could not be counted.
	Transactions int  `json:"transactions"`
	AtLeast      bool `json:"at_least,omitempty"`
	// Awaited is true if Member was the primary, and has found no setting and no missing module that let a commit
	// succeed without the synchronous standbys. It cannot see the settings of sessions.
	Awaited bool `json:"awaited,omitempty"`
}

// RecordLoss stores l, replacing an earlier record of the same member and timeline unless l has zero bytes.
func RecordLoss(ctx context.Context, store storekey.Store, l Loss) error {
	l.Time = time.Now().UTC().Truncate(time.Millisecond)
	return write(ctx, store, Log{Losses: []Loss{l}}, nil)
}

func (l Loss) same(o Loss) bool {
	return l.Member == o.Member && l.SystemID == o.SystemID && l.Timeline == o.Timeline
}

func (l Loss) event() Event {
	count := english.Plural(l.Transactions, "transaction", "")
	if l.AtLeast {
		count = "at least " + count
	}
	summary := fmt.Sprintf("%s discarded %s (%s of WAL) of timeline %d to rejoin",
		l.Member, count, humanize.IBytes(uint64(l.Bytes)), l.Timeline)
	return Event{Time: l.Time, Severity: problem.Info, Summary: summary}
}
