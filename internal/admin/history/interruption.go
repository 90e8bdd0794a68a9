package history

import (
	"cmp"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// The causes of an interruption.
const (
	Restart      Cause = "restart"       // planned, including a restore or an upgrade
	Crash        Cause = "crash"         // a process of the server crashed
	LeaseLost    Cause = "lease_lost"    // the server was demoted or fenced
	ServerDown   Cause = "server_down"   // the server was down for another or an unknown reason
	StandbyWait  Cause = "standby_wait"  // commits waited for synchronous standbys
	Stalled      Cause = "stalled"       // commits waited for a disk or a hung process
	WritesFailed Cause = "writes_failed" // the server rejected writes or new sessions
)

// Interruption describes a time without writes after which the same member was the leader. Its JSON form is stored in
// etcd, and is documented output of pghactl.
type Interruption struct {
	// Time is when the leader was observed to accept writes again, in UTC.
	Time   time.Time `json:"time"`
	Member string    `json:"member"`
	Cause  Cause     `json:"cause"`
	Detail string    `json:"detail"`
	// MinMS is how long the fault was observed. MaxMS is the time between the surrounding observations without the
	// fault, or zero if the start is unknown.
	MinMS int64 `json:"min_ms"`
	MaxMS int64 `json:"max_ms,omitempty"`
}

// DurationText returns the duration with its uncertainty, such as "7s to 9.1s" or "at least 3s".
func (i Interruption) DurationText() string {
	const step = 100 * time.Millisecond
	least := (time.Duration(i.MinMS) * time.Millisecond).Truncate(step)
	most := (time.Duration(i.MaxMS)*time.Millisecond + step - 1).Truncate(step)
	switch {
	case least == 0 && most == 0:
		return "unknown"
	case most == 0:
		return "at least " + least.String()
	case least == 0:
		return "at most " + most.String()
	}
	return least.String() + " to " + most.String()
}

func (i Interruption) same(o Interruption) bool { return i.Time.Equal(o.Time) }

func (i Interruption) event() Event {
	return Event{
		Time: i.Time, Severity: i.Cause.severity(), Notes: []string{i.Detail},
		Summary: "writes resumed on " + i.Member + " after an interruption (" + i.DurationText() + ")",
	}
}

// minDelay separates an interruption from latency. A restart of the server is recorded however short it is.
const minDelay = 500 * time.Millisecond

// Sample is the evidence on whether the local server accepts writes.
type Sample struct {
	Now  election.Instant
	Wall time.Time
	// ObservedAt is the time of the last observation of the server, and Interval the longest time until the next.
	ObservedAt election.Instant
	Interval   time.Duration
	// Up is set for a responding primary that may serve clients, and Down for a server that is known not to be one.
	Up, Down bool
	// Started and Checkpointer identify the run of a server that is up. Only the latter changes after a backend crash.
	Started      time.Time
	Checkpointer int
	// LastCommit is the time of the last commit that recovery replayed, or zero.
	LastCommit time.Time
	// StandbyWait is how long commits have been observed to wait without any confirmation from the standbys.
	StandbyWait time.Duration
	// WALWait is the flush position if transactions wait for I/O on the WAL, and otherwise zero.
	WALWait pgstate.LSN
	// Stall is the stall that the member reports, if any.
	Stall election.Stall
	// Rejecting is set while the server rejects writes or new sessions.
	Rejecting bool
	// Busy is set while a job runs, which may prepare a stop for a long time.
	Busy bool
}

// reason is the cause of an interruption with its explanation.
type reason struct {
	cause  Cause
	detail string
}

// decisions is what the decisions since the previous sample contribute.
type decisions struct {
	// replaced is set if this member was not the last leader of a writable cluster.
	replaced bool
	// stop is why the server was stopped or had to be started, as first decided at stopAt.
	stop   reason
	stopAt election.Instant
}

func (d *decisions) observe(v *election.View, p *election.Plan) {
	c := &v.Store.Cluster
	if v.Policy.StandbyCluster || v.Store.Seen && cmp.Or(c.Leader.Name, c.LeaderEpoch.Holder) != v.Self.Name {
		d.replaced = true
	}
	if d.stop.cause == "" {
		d.stop, d.stopAt = stopReason(v, p), v.Now
	}
}

func stopReason(v *election.View, p *election.Plan) reason {
	group, _, _ := strings.Cut(string(p.Rule), ".")
	switch p.Rule {
	case "lease.expiring", "lease.lost_server_down":
		return reason{LeaseLost, "the leader lease was not renewed in time"}
	case "leader.restart_command":
		return reason{Restart, "PostgreSQL was restarted on request"}
	case "leader.resign", "leader.restart_stalled":
		return reason{Stalled, "PostgreSQL made no progress and was killed"}
	case "leader.restart_for_sessions":
		return reason{WritesFailed, "PostgreSQL refused sessions and was restarted"}
	}
	crashes := v.Local.Crashes.At
	switch {
	case v.Job.Kind == election.JobHandOver:
		return reason{ServerDown, "a switchover did not complete"}
	case v.Local.Server != election.ServerDown:
	case group == "restore" || group == "upgrade":
		return reason{Restart, "PostgreSQL was stopped for the " + group}
	case len(crashes) > 0 && crashes[len(crashes)-1] >= v.Local.Since:
		return reason{Crash, "the postmaster crashed or was killed"}
	}
	return reason{}
}

// fault is a period without writes. It was observed from since to until, and began after the time after, which is zero
// if unknown.
type fault struct {
	reason
	after, since, until election.Instant
	// down is set if the server stopped serving, as opposed to delaying its clients.
	down bool
	// endedAt is the time of the first sample without the fault, or zero.
	endedAt election.Instant
}

// detector derives interruptions from successive samples.
type detector struct {
	// following is set from the time at which another member leads until this member's server is up. The record of the
	// role change covers that time.
	following bool
	up        Sample // the last sample in which the server was up
	decided   decisions
	walWait   pgstate.LSN
	walSince  election.Instant
	current   *fault
	lastEnd   election.Instant
}

// observe processes a sample. It returns an interruption shortly after its end, because one fault often leads to the
// next.
func (d *detector) observe(s Sample, decided decisions) (ended *Interruption) {
	if decided.replaced || d.following {
		ended = d.finish(s)
		*d = detector{following: decided.replaced || !s.Up, up: s, lastEnd: s.Now}
		return ended
	}
	if d.decided.stop.cause == "" {
		d.decided = decided
	}
	f, c := cmp.Or(d.outage(s), d.delay(s)), d.current
	switch {
	case f != nil && (c == nil || c.endedAt != 0 && f.since > c.endedAt):
		ended = d.finish(s)
		d.current = f
	case f != nil:
		c.extend(f)
	case c != nil && c.endedAt != 0 && s.ObservedAt-c.endedAt >= minDelay:
		ended = d.finish(s)
	}
	if !s.Up {
		return ended
	}
	c = d.current
	if c != nil && c.endedAt == 0 && (f == nil || f.down) {
		d.end(s)
	}
	if !s.Busy && s.ObservedAt-d.decided.stopAt >= minDelay {
		d.decided = decisions{} // the server was not stopped after all
	}
	d.up = s
	return ended
}

func (f *fault) extend(next *fault) {
	if next.down && !f.down || next.cause == Crash {
		f.reason, f.down = next.reason, true
	}
	f.until, f.endedAt = max(f.until, next.until), 0
}

// outage returns a fault if the server is down, or has restarted since it was last up.
func (d *detector) outage(s Sample) *fault {
	f := fault{after: d.up.ObservedAt, since: s.Now, down: true}
	f.reason = reason{ServerDown, "PostgreSQL was stopped or not ready"}
	switch {
	case s.Down:
		f.until = s.Now
		if !d.up.Up {
			f.detail = "PostgreSQL was down when the agent started"
		}
	case !s.Up || !d.up.Up:
		return nil
	case !s.Started.Equal(d.up.Started):
	case s.Checkpointer != d.up.Checkpointer && min(s.Checkpointer, d.up.Checkpointer) != 0:
		f.reason = reason{Crash, "a server process crashed"}
	default:
		return nil
	}
	return new(f)
}

// delay returns a fault if a running server has not served its clients for minDelay, or rejects them. A late health
// check or a paused agent is no evidence of that, because open sessions keep committing.
func (d *detector) delay(s Sample) *fault {
	if s.WALWait != d.walWait {
		d.walWait, d.walSince = s.WALWait, s.ObservedAt
	}
	observed := func(cause Cause, detail string, since, until election.Instant) *fault {
		return &fault{reason: reason{cause, detail}, after: since - s.Interval, since: since, until: until}
	}
	switch {
	case !d.up.Up:
	case s.WALWait != 0 && s.ObservedAt-d.walSince >= minDelay:
		return observed(Stalled, "commits waited for the WAL's disk", d.walSince, s.ObservedAt)
	case s.Stall.Kind != election.StallNone:
		return observed(Stalled, s.Stall.Detail, s.Stall.Since, s.Stall.CheckedAt)
	case s.StandbyWait >= minDelay:
		return observed(StandbyWait, "commits waited for synchronous standbys", s.ObservedAt-s.StandbyWait,
			s.ObservedAt)
	case s.Rejecting: // the checks are infrequent, so the start is unknown
		return &fault{
			reason: reason{WritesFailed, "PostgreSQL rejected writes or sessions"},
			since:  s.Now,
			until:  s.Now,
		}
	}
	return nil
}

// end notes that the server accepts writes again, and explains an outage.
func (d *detector) end(s Sample) {
	f := d.current
	f.endedAt = s.Now
	switch {
	case !d.up.Up && !s.LastCommit.IsZero():
		f.after = min(f.since, s.Now-s.Wall.Sub(s.LastCommit)) // negative after a boot
	case f.down && d.decided.stop.cause != "":
		f.reason = d.decided.stop
		if f.cause == Restart && d.decided.stopAt <= f.since {
			f.after = max(f.after, d.decided.stopAt)
		}
		d.decided = decisions{}
	}
}

// finish returns the current fault if it has ended.
func (d *detector) finish(s Sample) *Interruption {
	f := d.current
	if f == nil || f.endedAt == 0 {
		return nil
	}
	i := &Interruption{
		Time:  s.Wall.Add(f.endedAt - s.Now).UTC().Truncate(time.Millisecond),
		Cause: f.cause, Detail: f.detail, MinMS: max(0, f.until-max(f.since, d.lastEnd)).Milliseconds(),
	}
	if f.after != 0 {
		i.MaxMS = (f.endedAt - f.after).Milliseconds()
	}
	d.current, d.lastEnd = nil, f.endedAt
	return i
}
