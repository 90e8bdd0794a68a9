package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Config holds the parameters of one simulation. Random derives a Config from a seed.
type Config struct {
	// InitTime is added to the duration of initdb.
	InitTime time.Duration
	// SyncWriteTime is added to the time that writing synchronous_standby_names takes.
	SyncWriteTime time.Duration

	Members      int
	TTL          time.Duration
	Extra        float64 // safety margin above its minimum, as a fraction of the ttl
	Drift        int64   // maximum clock drift, in units of 1/4096
	LoopWait     time.Duration
	MaximumLag   uint64
	StartTimeout time.Duration
	UseRewind    bool
	Tags         []election.Tags

	CommitEvery    time.Duration
	ReplicationLag time.Duration
	KeepWAL        pgstate.LSN // bytes of WAL retained for standbys; zero means all
	SmallDisks     bool
	// KeepSlots is how long all members retain WAL for an absent member. If it is zero, only the leader has slots.
	KeepSlots   time.Duration
	CatchUp     int // records per batch while a standby catches up; zero means no limit
	WalTimeout  time.Duration
	WatchLag    time.Duration
	RecoveryMax time.Duration
	PromoteMax  time.Duration
	ShutdownMax time.Duration // of a primary's shutdown checkpoint
	CopyTime    time.Duration
	PrePromote  time.Duration // maximum duration of the pre_promote script

	// Probabilities per occurrence.
	Loss, Jitter, SlowAgent, Compaction, StartFails, RewindFails float64

	// FaultEvery is the mean time between faults, and Kinds lists the enabled faults with their weights. Outage is the
	// maximum duration of long faults; if it is zero, faults last up to a few times the ttl.
	FaultEvery time.Duration
	Outage     time.Duration
	FaultTime  time.Duration
	Kinds      []weighted
	Unhealed   bool // end the run after the fault phase and skip the liveness check
	KeepFencer bool // the agent cannot kill a hung fencer, which runs as another user
	Prompt     bool // no enabled fault delays an agent's actions for long
	Early      bool // faults begin before bootstrap

	Sync     election.SyncPolicy // the initial synchronous mode
	Failsafe bool
	Versions bool // each agent start picks one of several versions
	// Standby bootstraps a standby cluster, which is never promoted if Stays is set. Lossy makes failovers in the
	// remote cluster lose WAL.
	Standby, Stays, Lossy bool
	Sites                 bool // a replica at a second site eventually takes over the writes
	// standby_cluster has no host; the second site is never promoted, and this one is promoted again
	ByArchive  bool
	Undeclared bool // see the seed flag of the same name
	Features   bool // see the seed flag of the same name
	// Instant makes checkpoints, archiving and catch-up take no time, and lets a former primary serve its WAL. The
	// recorded seeds of rare bugs were found with this setting.
	Instant   bool
	SyncTasks bool // see the seed flag of the same name
	Health    bool // see the seed flag of the same name
	// StallTimeout, if not zero, replaces the short pgha.stall_timeout of Health.
	StallTimeout time.Duration

	ClosedPorts bool // see the seed flag of the same name
	Preempt     bool // see the seed flag of the same name

	// Refusals makes a node refuse heartbeats while it runs neither an agent nor a server. Firewalls makes a cut link
	// refuse them too, although the leader is alive.
	Refusals, Firewalls bool
	// StoreRefuses makes a store that is down refuse all requests. Otherwise half of them time out.
	StoreRefuses bool

	Restores bool // see the seed flag of the same name
	Upgrades bool // likewise
	Waivers  bool // the cluster stays strict, so only a waiver allows commits without a standby

	// Document replaces etcd by one object with compare-and-swap. Repeats is the probability that a proxy repeats a
	// write, and Webhook the probability that an admission webhook reverts one.
	Document         bool
	Repeats, Webhook float64

	Bug Bug
}

// settings returns the initial dynamic configuration.
func (c Config) settings() settings {
	return settings{TTL: c.TTL, SyncPolicy: c.Sync, Failsafe: c.Failsafe, Standby: c.Standby}
}

// FaultFree returns a configuration without random faults, for scripted scenarios.
func FaultFree(members int) Config {
	return Config{
		Members: members, TTL: 10 * time.Second, LoopWait: 3 * time.Second,
		MaximumLag: 1 << 20, StartTimeout: 300 * time.Second, UseRewind: true,
		CommitEvery: 100 * time.Millisecond, ReplicationLag: 5 * time.Millisecond, WalTimeout: 5 * time.Second,
		RecoveryMax: 2 * time.Second, PromoteMax: 300 * time.Millisecond, CopyTime: 5 * time.Second,
		ShutdownMax: 3 * time.Second, SyncTasks: true,
	}
}

// pick returns one of the values at random.
func pick[T any](e *engine, values ...T) T { return values[e.rng.IntN(len(values))] }

// some returns a random probability up to limit, which is zero in 60% of the cases.
func some(e *engine, limit float64) float64 {
	if e.chance(0.6) {
		return 0
	}
	return e.rng.Float64() * limit
}

// The high bits of a seed are flags that enable special configurations.
const (
	Rough    = 1 << 63 // faults are seconds apart, to find bugs that need three simultaneous faults
	Long     = 1 << 62 // hours with typical settings and rare faults, to find long waits and unbounded growth
	Paused   = 1 << 61 // operators also pause the cluster
	Moved    = 1 << 60 // members are renamed, and the store is restored from a backup
	Standby  = 1 << 59 // the cluster starts as a standby cluster
	Slots    = 1 << 58 // members retain WAL for each other
	Sites    = 1 << 57 // the cluster is demoted to a standby cluster
	Features = 1 << 56 // permanent slots with a consumer, backups, and an occasional Patroni leader
	Restores = 1 << 48 // operators restore members to earlier points, and accept or abandon the restores
	Upgrades = 1 << 46 // operators upgrade the cluster to new major versions
	// SyncTasks enables the tasks in member/syncset.go. All fresh seeds have this flag. The recorded seeds of past
	// failures and of seeded bugs lack it, because additional steps would change the schedule that they replay.
	SyncTasks = 1 << 55
	// SmallDisks leaves so little space for WAL that slots are released.
	SmallDisks = 1 << 50
	// Health adds cascading standbys, degraded members, crash loops and servers that refuse sessions.
	Health = 1 << 49
	// Document runs the agents on the document store (Kubernetes, ZooKeeper) instead of etcd.
	Document = 1 << 54
	// LostRenewals makes the document store forget renewals that it has acknowledged. It needs the flag Document.
	LostRenewals = 1 << 47
	// Refusals refuses the connections to a leader that has exited or, for even seeds, is cut off.
	Refusals = 1 << 45
	// LostWAL makes one member at a time lose the end of its WAL in a crash. It replaces the other faults.
	LostWAL = 1 << 44
	// ClosedPorts puts firewalls in front of the servers, and makes the standbys check their path to the primary.
	ClosedPorts = 1 << 42
	// Undeclared makes the consumer create its logical slot, which pgha.keep_slots protects. It needs the flag Features.
	Undeclared = 1 << 39
	// Preempt also switches tasks where a member releases or takes its lock without a wait, as a real agent can.
	Preempt = 1 << 53
)

// roughen enables more kinds of faults and makes them more frequent.
func (c *Config) roughen(e *engine) {
	c.FaultEvery = pick[time.Duration](e, 1, 2, 4) * time.Second
	c.FaultTime = pick[time.Duration](e, 60, 120) * time.Second
	for _, k := range faultKinds() {
		if e.chance(0.4) {
			c.Kinds = append(c.Kinds, weighted{k, 1 + e.rng.IntN(4)})
		}
	}
	if c.Sync.Mode == election.SyncOff && e.chance(0.5) {
		c.Sync.Mode = election.SyncQuorum
	}
}

// lengthen configures a long run with production-like settings.
func (c *Config) lengthen(e *engine) {
	c.TTL, c.LoopWait = pick[time.Duration](e, 10, 30, 30, 60)*time.Second, 10*time.Second
	c.CommitEvery = pick[time.Duration](e, 1, 5, 20) * time.Second
	c.Sync.FailoverTimeout = pick[time.Duration](e, 700, 3000) * time.Millisecond
	c.FaultEvery = pick[time.Duration](e, 3, 10, 30) * time.Minute
	c.FaultTime = pick[time.Duration](e, 3, 12, 24) * time.Hour
	c.Outage = pick(e, 0, time.Hour)
}

// applyFlags applies the flags in the seed.
func (c *Config) applyFlags(e *engine, seed uint64) {
	c.SyncTasks, c.SmallDisks = seed&SyncTasks != 0, seed&SmallDisks != 0
	c.Preempt = seed&Preempt != 0
	c.Restores, c.Upgrades = seed&Restores != 0, seed&Upgrades != 0
	c.Refusals, c.Firewalls = seed&Refusals != 0, seed&(Refusals|1) == Refusals
	if c.Document = seed&Document != 0; c.Document {
		c.TTL, c.Repeats, c.Webhook = max(c.TTL, 5*time.Second), some(e, 0.1), some(e, 0.02)
	}
	if seed&LostRenewals != 0 {
		c.Kinds = append(c.Kinds, weighted{"lose renewal", 3 + e.rng.IntN(6)})
	}
	if seed&Rough != 0 {
		c.roughen(e)
	}
	if seed&Long != 0 {
		c.lengthen(e)
	}
	if seed&Slots != 0 {
		c.KeepSlots = time.Minute
	}
	if seed&Features != 0 {
		c.Features, c.KeepSlots, c.Undeclared = true, time.Minute, seed&Undeclared != 0
		for _, kind := range []string{
			"take backup", "raise setting", "ambiguous configuration", "patroni",
			"key without lease", "archive hangs", "reinit",
		} {
			c.Kinds = append(c.Kinds, weighted{kind, 1 + e.rng.IntN(4)})
		}
	}
	if seed&Health != 0 {
		c.addHealth(e)
	}
	if c.ClosedPorts = seed&ClosedPorts != 0; c.ClosedPorts {
		c.Kinds = append(c.Kinds, weighted{"close port", 3 + e.rng.IntN(6)})
	}
	if seed&Paused != 0 {
		c.Kinds = append(c.Kinds, weighted{"pause", 3 + e.rng.IntN(6)})
	}
	if seed&Standby != 0 {
		c.Standby, c.Versions = true, false
		c.KeepWAL = 0 // WAL that the standby leader has missed could not be recovered
		c.Stays = newEngine(seed ^ 0x3131313131313131).chance(0.5)
	}
	if seed&Sites != 0 && seed&Moved == 0 { // after a rollback, agents accept whatever configuration they find
		c.Sites, c.Versions, c.KeepWAL = true, false, 0
	}
	c.ByArchive = c.Sites && !c.Stays && newEngine(seed^0x4141414141414141).chance(0.3)
	c.Lossy = (c.Standby || c.Sites) && newEngine(seed^0x3737313137373131).chance(0.5)
	if c.Stays && !c.Lossy && seed&Moved == 0 { // otherwise an operator must decide which data or member to drop
		c.Kinds = append(c.Kinds, weighted{"lose store", 1})
	}
	if seed&LostWAL != 0 {
		c.loseWAL(e)
	}
	if seed&Moved != 0 {
		// In a synchronous cluster the backup may list outdated voters, and a renamed member cannot vote while there is
		// no leader. See the limits in docs/concepts/safety.md.
		c.Sync.Mode = election.SyncOff
		c.Kinds = slices.DeleteFunc(c.Kinds, func(k weighted) bool { return k.kind == "change mode" })
		c.Kinds = append(c.Kinds, weighted{"rename", 2 + e.rng.IntN(5)}, weighted{"restore store", 2 + e.rng.IntN(5)})
	}
}

// add draws the parameters that were added later. They use separate generators so that existing seeds keep their
// configurations.
func (c *Config) add(seed uint64) {
	if e := newEngine(seed ^ 0x2727272727272727); e.chance(0.25) { // some members have the clonefrom tag
		for i := range c.Tags {
			c.Tags[i].CloneFrom = e.chance(0.6)
		}
	}
	if e := newEngine(seed ^ 0x5a5a5a5a5a5a5a5a); e.chance(0.125) { // the members are in two zones, or in an unknown one
		for i := range c.Tags {
			c.Tags[i].Zone = pick(e, "east", "east", "west", "west", "")
		}
	}
	if e := newEngine(seed ^ 0x6b6b6b6b6b6b6b6b); e.chance(0.125) { // the members share two Kubernetes nodes
		for i := range c.Tags {
			c.Tags[i].Node = pick(e, "n1", "n2")
		}
	}
	e := newEngine(seed ^ 0x7272727272727272)
	if e.chance(0.125) { // a leader whose server crashed releases the key immediately
		c.StartTimeout = 0
	}
	if e.chance(0.125) { // WAL that lagging standbys need is removed
		c.KeepWAL = 64 << 10
	}
	if e := newEngine(seed ^ 0x4747474747474747); e.chance(0.25) { // standbys take seconds to catch up
		c.CatchUp = pick(e, 2, 10)
	}
	c.Versions = newEngine(seed ^ 0x1717171717171717).chance(0.25) // members are upgraded and downgraded continually
}

// Random derives a complete configuration from a seed.
func Random(seed uint64) Config {
	e := newEngine(seed ^ 0x5151515151515151)
	c := Config{
		Members:  pick(e, 2, 3, 3, 3, 4, 5),
		TTL:      pick[time.Duration](e, 3, 5, 10, 10, 15, 30) * time.Second,
		Drift:    pick(e, int64(0), 20, 128, 256),
		LoopWait: pick[time.Duration](e, 1, 3, 5, 10) * time.Second,
		// In bytes; a commit is about two kilobytes.
		MaximumLag:   pick(e, uint64(0), 16<<10, 1<<20, 1<<20),
		StartTimeout: pick[time.Duration](e, 5, 30, 300) * time.Second,
		UseRewind:    !e.chance(0.2),

		CommitEvery:    pick[time.Duration](e, 100, 300, 1000) * time.Millisecond,
		ReplicationLag: pick(e, time.Millisecond, 20*time.Millisecond, 500*time.Millisecond, 3*time.Second),
		WalTimeout:     pick[time.Duration](e, 2, 5, 20, 60) * time.Second,
		WatchLag:       pick(e, 0, 100*time.Millisecond, 3*time.Second, 15*time.Second),
		RecoveryMax:    pick(e, time.Second, 10*time.Second, 60*time.Second),
		PromoteMax:     pick(e, 200*time.Millisecond, 2*time.Second, 10*time.Second),
		ShutdownMax:    3 * time.Second,
		CopyTime:       pick(e, 2*time.Second, 10*time.Second, 40*time.Second),

		PrePromote: pick(e, 0, 0, 0, 2*time.Second, 20*time.Second),

		Loss: some(e, 0.05), Jitter: some(e, 0.05), SlowAgent: some(e, 0.1), Compaction: some(e, 0.5),
		StartFails: some(e, 0.3), RewindFails: some(e, 0.5),

		FaultEvery: pick[time.Duration](e, 3, 8, 20) * time.Second,
		FaultTime:  pick[time.Duration](e, 30, 60, 120, 240) * time.Second,
		Early:      e.chance(0.3),
		KeepFencer: e.chance(0.3),
	}
	if e.chance(0.2) {
		c.Extra = 0.01
	}
	c.Sync = election.SyncPolicy{
		Mode:   pick(e, election.SyncOff, election.SyncOn, election.SyncQuorum, election.SyncQuorum),
		Strict: e.chance(0.4), Nodes: pick(e, 1, 1, 2),
		FailoverTimeout: pick[time.Duration](e, 300, 700, 700, 3000) * time.Millisecond,
	}
	// Failover by lease expiry alone (Sync.TimeOnly) is not simulated (docs/development/proofs.md, hazard 9). The random
	// number is still drawn so that existing seeds keep their configurations.
	_ = e.chance(0.1)
	c.Failsafe = e.chance(0.5)
	for range c.Members {
		t := election.Tags{FailoverPriority: 1}
		switch {
		case e.chance(0.08):
			t = election.Tags{NoFailover: true}
		case e.chance(0.15):
			t.FailoverPriority = 5
		}
		c.Tags = append(c.Tags, t)
	}
	c.Tags[0] = election.Tags{FailoverPriority: 1}
	c.Tags[1] = election.Tags{FailoverPriority: 1}
	c.add(seed)
	for _, k := range faultKinds() {
		if e.chance(0.45) {
			c.Kinds = append(c.Kinds, weighted{k, 1 + e.rng.IntN(4)})
		}
	}
	c.applyFlags(e, seed)
	return c
}
