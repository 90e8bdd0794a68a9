package model

import (
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/election"
)

// Counterexample formats the trace of a violation as numbered steps.
func (r Result) Counterexample() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n", r.Violation)
	w := newWorld(r.Config)
	s := w.first()
	n := 0
	for _, t := range r.Trace {
		next, ok := w.replayStep(&s, t)
		if !ok {
			fmt.Fprintf(&b, "the trace cannot be replayed at %v\n", t)
			break
		}
		n++
		fmt.Fprintf(&b, "%3d. %s%s\n", n, w.describeStep(&s, &next, t), acked(&s, &next))
		s = next
	}
	return b.String()
}

// acked describes the commits that a step acknowledged.
func acked(s, next *State) string {
	var out strings.Builder
	for c := range s.commits {
		if s.commits[c].state != commitAcked && next.commits[c].state == commitAcked {
			fmt.Fprintf(&out, "; %s acknowledges commit %d", nameOf(int(next.commits[c].origin)), c+1)
		}
	}
	return out.String()
}

// replayStep repeats one step.
func (w *world) replayStep(s *State, t step) (next State, found bool) {
	w.successors(s, func(u step, n *State) {
		if u == t && !found {
			next, found = *n, true
		}
	})
	return next, found
}

func (w *world) describeStep(s, next *State, t step) string {
	i := int(t.who & 15)
	who := nameOf(i)
	m, n := &s.m[i], &next.m[i]
	then := *s
	switch t.kind {
	case stDecide:
		return fmt.Sprintf("%s %sdecides: %s%s", who, leaderStatus(t.arg), w.decision(&then, i, leaderStatus(t.arg)),
			w.serverChange(m, n))
	case stRefresh:
		w.refresh(&then, i)
		return fmt.Sprintf("%s sees %s; it %sdecides: %s%s", who, w.describe(next.store), leaderStatus(t.arg),
			w.decision(&then, i, leaderStatus(t.arg)), w.serverChange(m, n))
	case stSee:
		return fmt.Sprintf("%s sees %s", who, w.describe(next.store))
	case stJob:
		return fmt.Sprintf("%s's job (%s) advances%s", who, jobName(m.job.kind), w.serverChange(m, n))
	case stExecute:
		return fmt.Sprintf("the store executes %q of %s%s and responds", w.txn(m.req[t.arg].txn).name, who,
			w.outcome(s, next))
	case stProcess:
		return fmt.Sprintf("the store executes %q of %s%s; the response is in flight", w.txn(m.req[t.arg].txn).name,
			who, w.outcome(s, next))
	case stResponse:
		return fmt.Sprintf("%s receives the response to %q", who, w.txn(m.req[t.arg].txn).name)
	case stLostDone:
		return fmt.Sprintf("the store executes %q of %s%s, but the response is lost", w.txn(m.req[t.arg].txn).name, who,
			w.outcome(s, next))
	case stLostLate:
		return fmt.Sprintf("%q of %s is delayed; %s times out with an unknown outcome", w.txn(m.req[t.arg].txn).name,
			who, who)
	case stLate:
		tx := w.txn(s.late[t.arg])
		return fmt.Sprintf("the late %q of %s arrives%s", tx.name, nameOf(tx.owner), w.outcome(s, next))
	case stProbes:
		status := leaderStatus(t.who >> 4)
		w.collectResponses(&then, i, int(t.arg&15), int(t.arg>>4))
		return fmt.Sprintf("%s probes its peers; %s responded%s, and it %sdecides: %s%s", who, list(namesOf(t.arg&15)),
			alsoLost(t.arg>>4), status,
			w.decision(&then, i, status), w.serverChange(m, n))
	case stWrite:
		return fmt.Sprintf("a client writes commit %d on %s", t.arg+1, who)
	case stPromise:
		return fmt.Sprintf("%s makes a failsafe promise to %s", who, nameOf(int(t.arg)))
	case stReplicate:
		return fmt.Sprintf("%s receives a record from %s and now has %s", who, nameOrNone(m.recv), n.wal.String())
	default:
	}
	if text := describeFault(t, who); text != "" {
		return text + w.serverChange(m, n)
	}
	return fmt.Sprintf("%s%s", fmt.Sprintf(stepText(t.kind), who), w.serverChange(m, n))
}

func (x leaderStatus) String() string {
	switch {
	case x&frozenLong != 0:
		return "has been frozen for a while, has lost the leader and "
	case x&leaderLost != 0:
		return "has lost the leader and "
	}
	return ""
}

func alsoLost(mask uint8) string {
	if mask == 0 {
		return ""
	}
	return " (" + list(namesOf(mask)) + " also lost the leader)"
}

// decision returns the plan that a member makes.
func (w *world) decision(s *State, i int, status leaderStatus) election.Plan {
	w.setLeaderStatus(s, i, status)
	return w.plan(w.key(s, i)).plan
}

func describeFault(t step, who string) string {
	switch t.kind {
	case stSwitchover:
		return fmt.Sprintf("an operator requests a switchover to %s", who)
	case stFailover:
		return fmt.Sprintf("an operator requests a failover to %s", who)
	case stReclone:
		if t.arg != 0 {
			return fmt.Sprintf("%s's disk is replaced by an old backup", who)
		}
	case stStabilize:
		return fmt.Sprintf("faults end, and %s stay connected", list(namesOf(t.arg)))
	case stDelete:
		return "an operator deletes the leader key"
	default:
	}
	return ""
}

// stepText returns the format string for a simple step.
func stepText(k stepKind) string {
	text := map[stepKind]string{
		stInvalidate:     "%s rewrites its key so that the request with an unknown outcome cannot commit",
		stPromoted:       "%s's server ends recovery",
		stStopped:        "%s's server has shut down",
		stCleared:        "the remaining processes of %s's server exit",
		stReplayed:       "%s's server has replayed all local WAL",
		stProveFrozen:    "%s's freeze is verified",
		stSetSync:        "%s's server reloads the new setting",
		stUnproven:       "the verification of %s's setting times out",
		stProveSync:      "%s's setting is verified as applied",
		stTick:           "time passes for %s",
		stRenew:          "%s renews its lease",
		stRenewSent:      "the store executes %s's renewal; the response is in flight",
		stRenewed:        "%s receives the response to its renewal",
		stExpire:         "a lease of %s expires",
		stWaited:         "%s's wait after the key deletion ends",
		stLeaseLost:      "%s detects that its lease has expired",
		stGrant:          "%s gets a new lease",
		stKillAgent:      "%s's agent is killed",
		stStartAgent:     "%s's agent starts",
		stCrash:          "%s's postmaster is killed",
		stFreezeNode:     "%s's node freezes",
		stThawNode:       "%s's node thaws",
		stCut:            "replication to %s is cut",
		stHeal:           "replication to %s is restored",
		stGhost:          "%s's node is partitioned permanently, and another node with the same name starts",
		stReclone:        "%s's disk is replaced by an empty one",
		stNoSync:         "%s's nosync tag is toggled",
		stAbsent:         "%s has not streamed for a while",
		stPublish:        "%s publishes its new data ID",
		stRoundDone:      "%s's failsafe round ends",
		stPromiseExpired: "%s's promise expires",
		stRestore:        "%s restores a record from the archive",
		stPartition:      "%s is partitioned from the other members",
		stStuck:          "%s's watch is stuck",
		stLoseWAL:        "%s's server crashes and loses the end of its WAL",
	}
	if s, ok := text[k]; ok {
		return s
	}
	return "%s: unknown step"
}

func jobName(k jobKind) string {
	return [...]string{
		"nothing", "start as standby", "start as primary", "promote", "demote", "stop", "hand over",
		"compare", "rewind", "clone",
	}[k]
}

func (w *world) serverChange(m, n *member) string {
	var out string
	if m.server != n.server {
		out += fmt.Sprintf("; its server is now %s", serverName(n.server))
	}
	if m.tok.armed != n.tok.armed {
		out += "; its fencer is " + map[bool]string{true: "armed", false: "disarmed"}[n.tok.armed != 0]
	}
	if m.leaderLease.rev != n.leaderLease.rev {
		if n.leaderLease.rev == 0 {
			out += "; it drops its leader lease"
		} else {
			out += fmt.Sprintf("; it holds the leader lease of revision %d", n.leaderLease.rev)
		}
	}
	return out
}

func serverName(k serverState) string {
	return [...]string{
		"down", "a standby", "being promoted", "a primary", "shutting down",
		"dead, with orphaned backends",
	}[k]
}

// outcome describes the changes that a transaction made.
func (w *world) outcome(s, next *State) string {
	if s.store == next.store {
		return " (its conditions fail)"
	}
	return " (now " + w.describe(next.store) + ")"
}

func (w *world) describe(r ref) string {
	c := w.content(r)
	var parts []string
	if c.leader.name != 0 {
		parts = append(parts, fmt.Sprintf("leader %s at revision %d, epoch %d", nameOrNone(c.leader.name), c.leader.rev,
			c.leaderEpoch.epoch))
	} else {
		parts = append(parts, "no leader")
	}
	if c.sync.present != 0 {
		parts = append(parts, "quorum configuration "+c.sync.String())
	}
	for i, v := range c.votes {
		if v.of != 0 {
			parts = append(parts, fmt.Sprintf("vote of %s against %d at %d", nameOf(i), v.of, v.pos))
		}
	}
	if f := c.failover; f.candidate != 0 || f.leader != 0 {
		parts = append(parts, "failover to "+orAny(nameOrNone(f.candidate)))
	}
	if c.release.of != 0 {
		parts = append(parts, fmt.Sprintf("release of %d", c.release.of))
	}
	return strings.Join(parts, "; ")
}

func orAny(s string) string {
	if s == "" {
		return "anybody"
	}
	return s
}

func (k *syncKey) String() string {
	out := fmt.Sprintf("of %s", orAny(nameOrNone(k.leader)))
	if k.has == 0 {
		return out + " without votes"
	}
	for i := range k.sets {
		out += fmt.Sprintf(" {%s wait %d quorum %d}", strings.Join(namesOf(k.set[i].mask), ","), k.set[i].wait,
			k.set[i].quorum)
	}
	if k.sets == 0 {
		out += " with no voters"
	}
	return out
}

// String lists the WAL records.
func (l *walLog) String() string {
	var b strings.Builder
	for i := range l.n {
		r := l.e[i]
		if i > 0 {
			b.WriteByte(' ')
		}
		switch status := r.kind(); {
		case status < maxCommits:
			fmt.Fprintf(&b, "%d:x%d", r.timeline(), status+1)
		case status == recFirst:
			fmt.Fprintf(&b, "%d:first", r.timeline())
		case status >= recShutdown:
			fmt.Fprintf(&b, "%d:shutdown(%s)", r.timeline(), nameOf(int(status-recShutdown)))
		default:
			fmt.Fprintf(&b, "%d:new(%s)", r.timeline(), nameOf(int(status-recPromoted)))
		}
	}
	return b.String()
}

func list(names []string) string {
	if len(names) == 0 {
		return "nobody"
	}
	return strings.Join(names, " and ")
}
