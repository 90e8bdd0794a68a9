package sim

import (
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// World is one simulated cluster and its environment.
type World struct {
	*engine
	Counts
	cfg             Config
	nodes           []*node
	store           *store
	remote          *node // the remote cluster of a standby cluster, or nil
	remoteHasWrites bool  // the remote cluster takes the writes, so no member may be writable
	net             *network
	checks          *checks
	damaged         *damage // the last loss of WAL, or nil
	locked          *agent  // the agent whose lock is held, or nil

	recording    bool
	trace        []string
	violation    *Violation
	healed       bool
	repairs      []func()
	records      uint64
	systems      uint64
	wanted       settings // the configuration that the operators last wrote
	config       settingsRead
	copies       int
	backup       disk // the latest backup
	restores     restores
	reverts      reverts
	archiveHangs int         // number of active archive faults
	read         pgstate.LSN // position of the logical slot's consumer; zero before it starts
	versions     *engine     // picks agent versions; nil if all run the current version
}

// NewWorld creates a cluster whose nodes are powered on and have empty disks.
func NewWorld(seed uint64, cfg Config, record bool) *World {
	w := &World{engine: newEngine(seed), Counts: newCounts(), cfg: cfg, recording: record}
	if cfg.Versions {
		w.versions = newEngine(seed ^ 0x3737373737373737)
	}
	w.checks = &checks{
		World: w,
		sync:  syncChecks{ended: map[uint64]*cut{}, holders: map[int64]string{}, leaderEpochs: map[string]uint64{}},
	}
	w.wanted = cfg.settings()
	rate := func() int64 {
		if cfg.Drift == 0 {
			return trueRate
		}
		return trueRate - cfg.Drift + w.rng.Int64N(2*cfg.Drift+1)
	}
	w.net = newNetwork(w, cfg.Members)
	w.store = newStore(w, cfg.Members, rate())
	if cfg.Document { // the fastest observer determines when a lease can end
		w.store.clock.rate = trueRate + cfg.Drift
	}
	for i := range cfg.Members {
		n := w.newNode(i, string(rune('a'+i)), clock{base: w.between(time.Second, 100*time.Hour), rate: rate()})
		if n.tags.FailoverPriority = 1; i < len(cfg.Tags) {
			n.tags = cfg.Tags[i]
		}
		w.nodes = append(w.nodes, n)
	}
	if cfg.Features {
		w.readChanges()
	}
	if cfg.Standby {
		w.addRemote(w.newDisk(), srvPrimary)
		w.remoteHasWrites = true
		w.remoteWrites()
	}
	for _, n := range w.nodes {
		w.after(w.between(0, 3*time.Second), n.startAgent)
	}
	return w
}

func (w *World) newNode(index int, name string, c clock) *node {
	n := &node{
		w: w, index: index, name: name, api: apiURL(name), power: true, clock: c,
		disk: disk{kind: election.DataEmpty}, probedLSN: map[*node]pgstate.LSN{},
	}
	n.pg.proc, n.fencer.proc = proc{w: w, n: n, name: "server"}, proc{w: w, n: n, name: "fencer"}
	return n
}

// Close terminates all tasks.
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

// node returns the member with the given current or previous name. A rename preserves the first letter.
func (w *World) node(name string) *node {
	switch {
	case name == pgstate.RemoteCluster:
		return w.remote
	case name != "" && int(name[0]-'a') < len(w.nodes):
		return w.nodes[name[0]-'a']
	}
	return nil
}

func (w *World) newRecord(tl pgstate.Timeline, after, size pgstate.LSN) record {
	w.records++
	return record{tl: tl, end: after + size, id: w.records}
}

// newData returns a new data ID.
func (w *World) newData() string {
	w.copies++
	return "copy-" + strconv.Itoa(w.copies)
}

// newDisk returns the data directory of a new cluster.
func (w *World) newDisk() disk {
	w.systems++
	d := disk{
		kind: election.DataCluster, data: w.newData(), tl: 1,
		ctl: wal.ControlData{SystemID: 7_000_000_000_000_010_000 + w.systems, Timeline: 1},
	}
	d.append(w.newRecord(1, 0, 20_000_000))
	return d
}

// note adds an event to the trace and to the determinism hash. Node -1 means no particular node.
func (w *World) note(node int, format string, args ...any) {
	w.mix(uint64(len(format)*8 + node + 2))
	w.tracef(node, format, args...)
}

// tracef adds a line to the trace, if tracing is enabled. It does not affect the hash.
func (w *World) tracef(node int, format string, args ...any) {
	if !w.recording {
		return
	}
	who := "  "
	if node >= 0 && node < len(w.nodes) {
		who = w.nodes[node].name + " "
	}
	w.trace = append(w.trace, line(w.now)+" "+who+fmt.Sprintf(format, args...))
}

// fail records a violation. The first violation ends the run.
func (w *World) fail(check string, n *node, format string, args ...any) {
	if w.violation != nil {
		return
	}
	v := Violation{Check: check, At: w.now, Detail: fmt.Sprintf(format, args...)}
	if n != nil {
		v.Node = n.name
	}
	w.violation = &v
	w.note(-1, "VIOLATION: %s", v)
}

// run advances the simulation by d, or until a violation occurs.
func (w *World) run(d time.Duration) {
	limit := w.now + d
	for more := true; more && w.violation == nil; {
		more = w.step(limit)
	}
	if w.violation == nil {
		w.now = limit
	}
}

// runUntil advances the simulation for at most d until a condition holds, and reports whether it does.
func (w *World) runUntil(d time.Duration, holds func() bool) bool {
	for end := w.now + d; w.now < end && w.violation == nil; {
		if holds() {
			return true
		}
		w.run(min(250*time.Millisecond, end-w.now))
	}
	return w.violation == nil && holds()
}

// repairAfter schedules the end of a fault. heal may end it earlier.
func (w *World) repairAfter(d time.Duration, fn func()) {
	once := sync.OnceFunc(fn)
	w.repairs = append(w.repairs, once)
	w.after(d, once)
}

// heal ends all faults, and restarts and reconnects all nodes.
func (w *World) heal() {
	w.note(-1, "-- all faults healed --")
	w.healed = true
	if !w.cfg.Stays {
		w.promoteCluster()
	}
	w.abandonRestore()
	for _, m := range w.repairs {
		m()
	}
	w.repairs = nil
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
