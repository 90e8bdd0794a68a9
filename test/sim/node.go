package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// node is one machine with its disk and processes.
type node struct {
	// keepsLog: its server gives its log to nobody. lent is the last that a server gave this one which should have kept it.
	keepsLog bool
	lent     record
	// offers are those that could have led soon when this node last took the key. Answered is where the log of each other node ended
	// when it last answered this one.
	offers   []*node
	answered map[*node]election.LSN
	w        *World
	index    int
	name     string
	clock    clock
	tags     election.Tags

	power  bool
	frozen int
	boots  int

	disk     disk
	retired  []disk
	newestTL election.Timeline // the highest timeline whose history file lies here
	// upstream is whom the files follow, kept the state directory's word on that. The files were written for a synchronous mode, and for a
	// revision of the configuration.
	upstream string
	kept     member.Upstream
	members  []string // see election.Local.Members
	written  election.SyncMode
	config   int64
	slots    []election.Slot
	sync     syncFiles        // what the files say of synchronous replication
	bound    *member.Freezing // the durable record of a freeze, of the boot boundIn
	boundIn  int
	reserved election.Timeline // the timeline that the next promotion begins
	pg       server
	fencer   fencer
	agent    *agent
	lives    int // of the agent
	// leader epoch is the newest that an agent saw here.
	leaderEpoch election.LeaderEpoch
	names       int     // counts how often the file was given another name
	api         string  // where its agent answers
	dialect     dialect // the version that is installed

	slowUntil, mutedUntil, fullUntil time.Duration

	checkpointAfter time.Duration // a checkpoint that the agent asks for ends no sooner
	restartGen      int
}

func (n *node) now() election.Instant { return n.clock.read(n.w.now) }

// trueTime says how much true time passes while the node's clock moves on by d.
func (n *node) trueTime(d time.Duration) time.Duration { return n.clock.duration(max(d, 0)) }

// trueAt is the first moment at which the node's clock shows at least t.
func (n *node) trueAt(t election.Instant) time.Duration {
	at := n.clock.since + n.clock.duration(t-n.clock.base)
	for n.clock.read(at) < t {
		at++
	}
	return at
}

func (n *node) learn(tl election.Timeline) { n.newestTL = max(n.newestTL, tl) }

// branch begins a timeline at the end of the log.
func (n *node) branch(next election.Timeline) {
	d := &n.disk
	d.hist = append(slices.Clone(d.hist), election.HistoryEntry{Timeline: d.tl, Switch: d.end()})
	d.tl = next
	n.learn(next)
}

// slowDisk is what a slow disk adds to an operation.
func (n *node) slowDisk() time.Duration {
	if n.w.now < n.slowUntil {
		return n.w.tail(100*time.Millisecond, 15*time.Second)
	}
	return 0
}

// errFull is what every write on a full disk comes to.
var errFull = failure{election.ClassEnv, "no space left on device"}

// full says that nothing more can be written here.
func (n *node) full() bool { return n.w.now < n.fullUntil }

func (n *node) startAgent() {
	if !n.power || n.agent != nil && n.agent.alive {
		return
	}
	n.lives++
	n.w.upgrade(n)
	n.rename()
	n.agent = newAgent(n)
	n.agent.begin()
}

// killAgent kills the agent; its supervisor starts another one later.
func (n *node) killAgent(again time.Duration) {
	if n.agent == nil || !n.agent.alive {
		return
	}
	n.w.note(n.index, "agent killed")
	n.strike()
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

// strike counts the long jobs that a death comes into the midst of.
func (n *node) strike() {
	if n.agent != nil && n.agent.alive && n.agent.Job.Kind != election.JobNone {
		n.w.Struck[string(n.agent.Job.Kind)]++
	}
}

func (n *node) killFencer() {
	if n.fencer.alive {
		n.w.note(n.index, "fencer killed")
		n.fencer.leaveBehind()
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
	if n.w.now < f.spared {
		f.leaveBehind()
	}
	goOn, pid := f.freeze(), f.pid
	return func() {
		if f.pid == pid && f.frozen == 1 { // else another one stands still, or this one for another reason
			f.takeOver()
		}
		goOn()
	}
}

// freeze stops everything on the node; its clock goes on.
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
		// The fencer is first: it stops the backends before they can run on.
		n.fencer.goOn()
		n.fencer.afterThaw()
		n.pg.flush()
		n.pg.settle()
		n.pg.answer()
		n.fencer.flush()
		if n.agent != nil {
			n.agent.flush()
		}
	}
}

// powerOff ends everything at once. What was flushed stays.
func (n *node) powerOff() {
	if !n.power {
		return
	}
	n.w.note(n.index, "power off")
	n.restartGen++
	n.strike()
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

// powerOn boots the machine: another boot id, a clock that begins anew.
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

// restoreBackup replaces the data of a standby by an older copy of itself, as a person might.
func (n *node) restoreBackup() {
	d := &n.disk
	keep := len(d.wal) - 1 - n.w.rng.IntN(40)
	if d.kind != election.DataCluster || !n.power || keep < 1 || d.wal[keep-1].tl != d.tl || d.wal[keep-1].tl == 0 {
		return
	}
	n.w.note(n.index, "an older copy of the data is restored, which ends at %s", d.wal[keep-1].end)
	n.killAgent(n.w.between(100*time.Millisecond, time.Second))
	n.killFencer()
	n.pg.exit("restored")
	old := copyOf(d)
	old.wal = slices.Clip(old.wal[:keep])
	old.ctl.MinRecoveryEnd, old.ctl.Checkpoint = old.end(), min(old.ctl.Checkpoint, old.end())
	if !n.w.bug(BugKeepData) {
		old.data = n.w.newData()
	}
	n.disk, n.bound = old, nil
}
