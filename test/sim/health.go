package sim

import (
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// This file simulates what the Health flag enables: replicatefrom tags, and servers that run but are degraded, refuse
// new sessions, crash repeatedly or are stalled. Clients keep their sessions, so a refusal does not stop commits.

// health holds the faults of one node.
type health struct {
	// brokenPID is the postmaster that refuses sessions until it is restarted. While misconfigured is positive, every
	// postmaster refuses them.
	brokenPID     int
	misconfigured int
	degraded      int
	// stalledDisk counts the faults that stall the disk. If indirect is set, the server waits for it through a lock or a
	// pipe, and so appears to hang.
	stalledDisk int
	indirect    bool
	// starved is set while the server waits for a process that gets no CPU time.
	starved bool
	// closedPort counts the firewalls that drop new connections to the server, and cutPort those that drop all packets.
	closedPort, cutPort int
}

// addHealth adds the faults, and replicatefrom tags that may form chains and cycles.
func (c *Config) addHealth(e *engine) {
	c.Health = true
	for i := range c.Tags {
		if from := e.rng.IntN(c.Members); from != i && e.chance(0.6) {
			c.Tags[i].ReplicateFrom = string(rune('a' + from))
		}
	}
	for _, kind := range []string{"crash loop", "refuse sessions", "misconfigure", "degrade", "switchover", "stall disk"} {
		c.Kinds = append(c.Kinds, weighted{kind, 1 + e.rng.IntN(4)})
	}
}

func (w *World) injectHealth(kind string, n *node) { n.impair(kind, 30*time.Second+w.faultDuration()) }

// impair injects a fault that lasts for d. A refusal of sessions lasts until the server is restarted instead.
func (n *node) impair(kind string, d time.Duration) {
	w := n.w
	w.note(n.index, "%s", kind)
	switch kind {
	case "crash loop":
		n.crashUntil(w.now + d)
	case "refuse sessions":
		n.health.brokenPID = n.pg.pid
	case "misconfigure":
		n.health.misconfigured++
		w.repairAfter(d, func() { n.health.misconfigured-- })
	case "stall disk": // sometimes on all nodes, as on shared storage
		shared := w.chance(0.3)
		for _, other := range w.nodes {
			if other == n || shared {
				other.stallDisk(d)
			}
		}
	case "degrade":
		n.health.degraded++
		w.repairAfter(d, func() { n.health.degraded-- })
	default:
		w.fail("sim", n, "unknown fault: %s", kind)
	}
}

// stallDisk halts the server, and blocks the tests of the disk, for d.
func (n *node) stallDisk(d time.Duration) {
	thaw := n.pg.freeze()
	n.health.stalledDisk++
	n.health.indirect = n.w.chance(0.5)
	n.w.repairAfter(d, func() {
		n.health.stalledDisk--
		thaw()
	})
}

// starve halts the server for d, as an overloaded host does.
func (n *node) starve(d time.Duration) {
	thaw := n.pg.freeze()
	n.health.starved = true
	n.w.repairAfter(d, func() {
		n.health.starved = false
		thaw()
	})
}

// crashUntil crashes the server whenever it has been a primary for a moment, as a faulty workload or host does.
func (n *node) crashUntil(end time.Duration) {
	w := n.w
	if w.healed || w.now > end {
		return
	}
	if n.pg.state != srvPrimary {
		w.after(100*time.Millisecond, func() { n.crashUntil(end) })
		return
	}
	pid := n.pg.pid
	w.after(w.between(500*time.Millisecond, 5*time.Second), func() {
		if n.pg.pid == pid && n.pg.running() && !n.pg.halted() && !w.healed {
			n.pg.exit("crashed")
		}
		n.crashUntil(end)
	})
}

func (n *node) refusesSessions() bool {
	return n.health.misconfigured > 0 || n.health.brokenPID != 0 && n.health.brokenPID == n.pg.pid
}

// trySession reports the result of a test session to the member.
func (s adapter) trySession(postmaster int) {
	switch {
	case postmaster != s.n.pg.pid:
	case s.n.refusesSessions():
		s.SessionRefused(postmaster, "simulated fault", true)
	default:
		s.SessionAccepted()
	}
}

// describeHealth adds the fields that describe these faults to the member key.
func (s adapter) describeHealth(v *election.View, is *memberInfo) {
	if s.n.tags.ReplicateFrom != "" {
		is.upstream = v.Local.Upstream
	}
	is.refuses, is.crashLoop = s.RefusesSessions(), v.Local.Crashes.LedInCrashLoop(v.Now)
	is.stalled, is.diskWorks = election.ReportsStall(v), election.DiskWorks(v)
	var codes []string
	if is.crashLoop {
		codes = append(codes, "crash_loop")
	}
	if s.n.health.degraded > 0 {
		codes = append(codes, election.DegradedDamaged) // the code with the most rules
	}
	if is.refuses {
		codes = append(codes, "sessions_refused")
	}
	is.degraded = strings.Join(codes, ",")
}

// streamsFrom reports whether the chain of upstreams of n ends at primary.
func (c *checks) streamsFrom(n, primary *node) bool {
	for range c.nodes {
		st := n.pg.stream
		if st == nil || st.closed {
			return false
		}
		if n = st.from.n; n == primary {
			return true
		}
	}
	return false
}
