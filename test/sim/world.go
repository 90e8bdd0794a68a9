package sim

import (
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// World is one simulated cluster and everything round it.
type World struct {
	*engine
	Counts
	cfg    Config
	nodes  []*node
	store  *store
	remote *node // of a standby cluster, and no member; nil: there is none
	handed bool  // it has the writes, and nobody may write here
	net    *network
	checks *checks

	recording    bool
	story        []string
	violation    *Violation
	healed       bool
	mends        []func()
	records      uint64
	systems      uint64
	wanted       settings // the configuration as the operators left it last
	config       settingsRead
	copies       int
	backup       disk         // the last one
	archiveHangs int          // for how many reasons
	read         election.LSN // how far the reader of the logical slot has come; zero: it has not begun
	versions     *engine      // draws what version an agent is of; nil: all are of this one
}

// NewWorld makes a cluster whose nodes are all switched on and whose disks are empty.
func NewWorld(seed uint64, cfg Config, record bool) *World {
	w := &World{engine: newEngine(seed), Counts: newCounts(), cfg: cfg, recording: record}
	if cfg.Versions {
		w.versions = newEngine(seed ^ 0x3737373737373737)
	}
	w.checks = &checks{World: w, sync: syncChecks{ended: map[uint64]*cut{}, holders: map[int64]string{}, leaderEpochs: map[string]uint64{}}}
	w.wanted = cfg.settings()
	rate := func() int64 {
		if cfg.Drift == 0 {
			return trueRate
		}
		return trueRate - cfg.Drift + w.rng.Int64N(2*cfg.Drift+1)
	}
	w.net = newNetwork(w, cfg.Members)
	w.store = newStore(w, cfg.Members, rate())
	for i := range cfg.Members {
		n := w.newNode(i, string(rune('a'+i)), clock{base: w.between(time.Second, 100*time.Hour), rate: rate()})
		if n.tags.FailoverPriority = 1; i < len(cfg.Tags) {
			n.tags = cfg.Tags[i]
		}
		w.nodes = append(w.nodes, n)
	}
	if cfg.Habits {
		w.readChanges()
	}
	if cfg.Standby {
		w.addRemote(w.newDisk(), srvPrimary)
		w.handed = true
		w.remoteWrites()
	}
	for _, n := range w.nodes {
		w.after(w.between(0, 3*time.Second), n.startAgent)
	}
	return w
}

func (w *World) newNode(index int, name string, c clock) *node {
	n := &node{w: w, index: index, name: name, api: apiURL(name), power: true, clock: c, disk: disk{kind: election.DataEmpty}, answered: map[*node]election.LSN{}}
	n.pg.proc, n.fencer.proc = proc{w: w, n: n, name: "server"}, proc{w: w, n: n, name: "fencer"}
	return n
}

// Close ends all tasks.
func (w *World) Close() {
	for _, n := range w.nodes {
		if n.agent != nil {
			n.agent.kill()
		}
	}
	for _, co := range w.idle {
		co.stop()
	}
}

// node finds a member by the name that it has, or had: the first letter stays.
func (w *World) node(name string) *node {
	switch {
	case name == election.RemoteCluster:
		return w.remote
	case name != "" && int(name[0]-'a') < len(w.nodes):
		return w.nodes[name[0]-'a']
	}
	return nil
}

func (w *World) newRecord(tl election.Timeline, after, size election.LSN) record {
	w.records++
	return record{tl: tl, end: after + size, id: w.records}
}

// newData names a copy of the data.
func (w *World) newData() string {
	w.copies++
	return "copy-" + strconv.Itoa(w.copies)
}

// newDisk is the data of a new cluster.
func (w *World) newDisk() disk {
	w.systems++
	d := disk{kind: election.DataCluster, data: w.newData(), tl: 1, ctl: wal.ControlData{SystemID: 7_000_000_000_000_010_000 + w.systems, Timeline: 1}}
	d.append(w.newRecord(1, 0, 20_000_000))
	return d
}

// note tells a line of the story. Node -1 is nobody in particular.
func (w *World) note(node int, format string, args ...any) {
	w.mix(uint64(len(format)*8 + node + 2))
	w.tell(node, format, args...)
}

// tell is note for what is told only, and told only when somebody listens.
func (w *World) tell(node int, format string, args ...any) {
	if !w.recording {
		return
	}
	who := "  "
	if node >= 0 && node < len(w.nodes) {
		who = w.nodes[node].name + " "
	}
	w.story = append(w.story, line(w.now)+" "+who+fmt.Sprintf(format, args...))
}

// fail records a broken invariant; the first one ends the run.
func (w *World) fail(check string, n *node, format string, args ...any) {
	if w.violation != nil {
		return
	}
	v := Violation{Check: check, At: w.now, What: fmt.Sprintf(format, args...)}
	if n != nil {
		v.Node = n.name
	}
	w.violation = &v
	w.note(-1, "VIOLATION: %s", v)
}

// run moves on for a time, or until an invariant breaks.
func (w *World) run(d time.Duration) {
	limit := w.now + d
	for more := true; more && w.violation == nil; {
		more = w.step(limit)
	}
	if w.violation == nil {
		w.now = limit
	}
}

// runUntil moves on until something holds.
func (w *World) runUntil(d time.Duration, holds func() bool) bool {
	for end := w.now + d; w.now < end && w.violation == nil; {
		if holds() {
			return true
		}
		w.run(min(250*time.Millisecond, end-w.now))
	}
	return w.violation == nil && holds()
}

// mending registers the end of a fault, after a time.
func (w *World) mending(d time.Duration, fn func()) {
	once := sync.OnceFunc(fn)
	w.mends = append(w.mends, once)
	w.after(d, once)
}

// heal ends all faults: everything is repaired, started and connected.
func (w *World) heal() {
	w.note(-1, "-- everything is healed --")
	w.healed = true
	if !w.cfg.Stays {
		w.promoteCluster()
	}
	for _, m := range w.mends {
		m()
	}
	w.mends = nil
	if !w.store.up {
		w.store.recover()
	}
	w.atFormerAddresses()
	w.cfg.Loss, w.cfg.Jitter, w.cfg.SlowAgent, w.cfg.RewindFails = 0, 0, 0, 0
	clear(w.store.staleUntil)
	for _, n := range w.nodes {
		n.powerOn()
		n.slowUntil, n.mutedUntil, n.fullUntil = 0, 0, 0
		if n.agent != nil && n.agent.alive {
			n.agent.hungUntil = 0
		} else {
			n.superviseAgent(time.Second)
		}
	}
}
