package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// node is one machine with its disk and processes.
type node struct {
	// withholdsWAL is set while the server refuses to serve WAL. uncheckedWAL is the last record that this node
	// received from a server that should have withheld it.
	withholdsWAL bool
	uncheckedWAL record
	// offers are the members that were eligible soon when this node last acquired the key. probedLSN is the end of each
	// other node's WAL when it last responded to this node.
	offers    []*node
	probedLSN map[*node]pgstate.LSN
	w         *World
	index     int
	name      string
	clock     clock
	tags      election.Tags

	power  bool
	frozen int
	boots  int

	disk      disk
	restore   election.LocalRestore // the durable restore record
	upgrade   election.LocalUpgrade // the durable upgrade record
	reused    reused
	preserved []disk
	newestTL  pgstate.Timeline // the highest timeline with a local history file
	// upstream is the upstream in the configuration files, and kept is the upstream recorded in the state directory.
	// written and config are the synchronous mode and the configuration revision for which the files were written.
	upstream     string
	kept         member.Upstream
	members      []string // see election.Local.Members
	written      election.SyncMode
	config       int64
	slots        []pgstate.Slot
	sync         syncFiles        // the synchronous replication settings in the files
	freezeRecord *member.Freezing // the durable freeze record, written during boot freezeBoot
	freezeBoot   int
	reserved     pgstate.Timeline // the timeline for the next promotion
	pg           server
	fencer       fencer
	agent        *agent
	agentStarts  int // number of agent starts
	// leaderEpoch is the newest leader epoch that an agent on this node has seen.
	leaderEpoch election.LeaderEpoch
	keyAtStop   election.Leader // see election.KeyAtStop
	names       int             // number of renames in the configuration file
	api         string          // the agent's REST API URL
	version     version         // the installed version

	health health

	slowUntil, mutedUntil, fullUntil time.Duration

	checkpointAfter time.Duration // earliest completion of a checkpoint that the agent requests
	restartGen      int
}

func (n *node) now() election.Instant { return n.clock.read(n.w.now) }

// trueTime converts a duration on the node's clock to true time.
func (n *node) trueTime(d time.Duration) time.Duration { return n.clock.duration(max(d, 0)) }

// trueAt returns the first true time at which the node's clock shows at least t.
func (n *node) trueAt(t election.Instant) time.Duration {
	at := n.clock.since + n.clock.duration(t-n.clock.base)
	for n.clock.read(at) < t {
		at++
	}
	return at
}

func (n *node) learn(tl pgstate.Timeline) { n.newestTL = max(n.newestTL, tl) }

// branch starts a new timeline at the end of the WAL.
func (n *node) branch(next pgstate.Timeline) {
	d := &n.disk
	d.hist = append(slices.Clone(d.hist), pgstate.HistoryEntry{Timeline: d.tl, Switch: d.end()})
	d.tl = next
	n.learn(next)
}

// slowDisk returns the extra latency of a disk operation.
func (n *node) slowDisk() time.Duration {
	if n.w.now < n.slowUntil {
		return n.w.tail(100*time.Millisecond, 15*time.Second)
	}
	return 0
}

// errFull is returned by every write to a full disk.
var errFull = failure{election.ClassEnv, "no space left on device"}

// full reports whether the disk is full.
func (n *node) full() bool { return n.w.now < n.fullUntil }

func (n *node) startAgent() {
	if !n.power || n.agent != nil && n.agent.alive {
		return
	}
	n.agentStarts++
	n.w.upgrade(n)
	n.rename()
	n.agent = newAgent(n)
	n.agent.begin()
}

// killAgent kills the agent. Its supervisor restarts it later.
func (n *node) killAgent(again time.Duration) {
	if n.agent == nil || !n.agent.alive {
		return
	}
	n.w.note(n.index, "agent killed")
	n.countInterrupted()
	n.agent.kill()
	n.w.checks.health(n)
	n.superviseAgent(again)
}

func (n *node) superviseAgent(again time.Duration) {
	n.restartGen++
	gen := n.restartGen
	n.w.after(again, func() {
		if gen == n.restartGen {
			n.startAgent()
		}
	})
}

// countInterrupted counts the job, if any, that a crash interrupts.
func (n *node) countInterrupted() {
	if n.agent != nil && n.agent.alive && n.agent.Job.Kind != election.JobNone {
		n.w.Interrupted[string(n.agent.Job.Kind)]++
	}
}

func (n *node) killFencer() {
	if n.fencer.alive {
		n.w.note(n.index, "fencer killed")
		n.fencer.suspendGrace()
		n.fencer.kill()
	}
}

func (n *node) freezeAgent() (thaw func()) {
	if n.agent == nil || !n.agent.alive {
		return func() {}
	}
	defer n.w.checks.health(n)
	return n.agent.freeze()
}

func (n *node) freezeFencer() (thaw func()) {
	f := &n.fencer
	if n.w.now < f.exemptUntil {
		f.suspendGrace()
	}
	resume, pid := f.freeze(), f.pid
	return func() {
		if f.pid == pid && f.frozen == 1 { // otherwise the fencer was replaced, or another freeze is active
			f.resumeGrace()
		}
		resume()
	}
}

// freeze suspends all processes on the node. Its clock keeps running.
func (n *node) freeze() (thaw func()) {
	if !n.power {
		return func() {}
	}
	boots := n.boots
	n.w.note(n.index, "node frozen")
	n.frozen++
	n.pg.settle()
	n.w.checks.health(n)
	return func() {
		if n.boots != boots || n.frozen == 0 {
			return
		}
		n.w.note(n.index, "node thaws")
		n.frozen--
		if n.frozen > 0 {
			return
		}
		// The fencer runs first, so it kills the backends before they resume.
		n.fencer.extendGrace()
		n.fencer.afterThaw()
		n.pg.flush()
		n.pg.settle()
		n.pg.ackReleased()
		n.fencer.flush()
		if n.agent != nil {
			n.agent.flush()
		}
	}
}

// powerOff terminates all processes immediately. Flushed data survives.
func (n *node) powerOff() {
	if !n.power {
		return
	}
	n.w.note(n.index, "power off")
	n.restartGen++
	n.countInterrupted()
	if n.agent != nil {
		n.agent.kill()
	}
	n.fencer.agent = nil
	n.fencer.proc.kill()
	n.power = false
	n.pg.end("power off")
	n.pg.setOpen(false)
	n.pg.settle()
	n.frozen = 0
	n.fencer.busy = false
	n.fencer.gen++
	n.w.checks.health(n)
}

// powerOn boots the machine with a new boot ID and a reset clock.
func (n *node) powerOn() {
	if n.power {
		return
	}
	n.w.note(n.index, "power on")
	n.power = true
	n.boots++
	n.clock.since, n.clock.base = n.w.now, n.w.between(time.Second, time.Hour)
	f := &n.fencer
	f.file = fencerMemory{State: real.State{LastArm: f.file.LastArm}, ended: f.file.ended}
	f.mem = f.file
	f.postmaster = 0
	n.superviseAgent(n.w.between(time.Second, 3*time.Second))
}

// restoreBackup replaces a standby's data directory with an older backup of it, as an operator might.
func (n *node) restoreBackup() {
	d := &n.disk
	keep := len(d.wal) - 1 - n.w.rng.IntN(40)
	if d.kind != election.DataCluster || !n.power || keep < 1 || d.wal[keep-1].tl != d.tl || d.wal[keep-1].tl == 0 {
		return
	}
	n.w.note(n.index, "an older backup is restored, which ends at %s", d.wal[keep-1].end)
	n.killAgent(n.w.between(100*time.Millisecond, time.Second))
	n.killFencer()
	n.pg.exit("restored")
	old := copyOf(d)
	old.wal = slices.Clip(old.wal[:keep])
	old.ctl.MinRecoveryEnd, old.ctl.Checkpoint = old.end(), min(old.ctl.Checkpoint, old.end())
	if !n.w.bug(BugKeepDataID) {
		old.data = n.w.newData()
	}
	n.disk, n.freezeRecord = old, nil
}
