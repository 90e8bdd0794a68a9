package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Config is the shape of one world. Random draws it from a seed.
type Config struct {
	Members      int
	TTL          time.Duration
	Extra        float64 // what the safety margin has beyond its floor, as a part of the ttl
	Drift        int64   // the most by which a clock may run fast or slow, in 1/4096
	LoopWait     time.Duration
	MaximumLag   uint64
	StartTimeout time.Duration
	UseRewind    bool
	Tags         []election.Tags

	CommitEvery    time.Duration
	ReplicationLag time.Duration
	KeepWAL        election.LSN // how much of its log a server keeps for standbys, in bytes; zero: all of it
	// KeepSlots is how long members keep log for one that is away, on standbys as well; zero: only the leader has slots.
	KeepSlots   time.Duration
	CatchUp     int // how many records a standby gets at a time until it has had all; zero: everything at once
	WalTimeout  time.Duration
	WatchLag    time.Duration
	RecoveryMax time.Duration
	PromoteMax  time.Duration
	CopyTime    time.Duration
	PrePromote  time.Duration // the most that a script before the promotion takes

	// Probabilities, for each occasion.
	Loss, Jitter, SlowAgent, Compaction, StartFails, RewindFails float64

	// FaultEvery is the mean time between faults; Kinds are those that happen, with weights. Outage is how
	// long some of them last, at most; zero: a few times the ttl.
	FaultEvery time.Duration
	Outage     time.Duration
	FaultTime  time.Duration
	Kinds      []weighted
	Unhealed   bool // the run ends with the faults, and liveness is not looked at
	KeepFencer bool // the agent may not kill a fencer that hangs (it belongs to another user)
	Prompt     bool // nothing that happens here keeps an agent for long from what it has decided
	Early      bool // faults begin before the cluster exists

	Sync     election.SyncPolicy // the synchronous mode that the cluster is made with
	Failsafe bool
	Versions bool // agents are of several versions, and of another one after each start
	// Standby: it is made as a standby cluster. Stays: nobody promotes it. Lossy: failovers in the remote cluster lose log.
	Standby, Stays, Lossy bool
	Sites                 bool // it has a copy elsewhere, to which it gives the writes one day
	ByArchive             bool // the section names no host then; that site is never promoted, and this one takes the writes back
	Habits                bool // see the mark of that name
	// Brisk: checkpoints, archives and catching up take no time, so nobody waits for them, and a former primary lends its log. The
	// seeds of rare bugs are from such worlds.
	Brisk     bool
	SyncTasks bool // see the mark of that name

	Bug Bug
}

// settings is the dynamic configuration that the cluster is made with.
func (c Config) settings() settings {
	return settings{TTL: c.TTL, SyncPolicy: c.Sync, Failsafe: c.Failsafe, Standby: c.Standby}
}

// Calm is a cluster without faults, for stories.
func Calm(members int) Config {
	return Config{
		Members: members, TTL: 10 * time.Second, LoopWait: 3 * time.Second,
		MaximumLag: 1 << 20, StartTimeout: 300 * time.Second, UseRewind: true,
		CommitEvery: 100 * time.Millisecond, ReplicationLag: 5 * time.Millisecond, WalTimeout: 5 * time.Second,
		RecoveryMax: 2 * time.Second, PromoteMax: 300 * time.Millisecond, CopyTime: 5 * time.Second,
		SyncTasks: true,
	}
}

// pick draws one of several values.
func pick[T any](e *engine, values ...T) T { return values[e.rng.IntN(len(values))] }

// some draws a probability that is zero more often than not.
func some(e *engine, most float64) float64 {
	if e.chance(0.6) {
		return 0
	}
	return e.rng.Float64() * most
}

// Marks in a seed say what is special in its world.
const (
	Rough   = 1 << 63 // faults follow one another within seconds: what needs three of them at once is found sooner there
	Long    = 1 << 62 // half a day under the settings that a cluster mostly has, minutes between faults: for what waits long, or grows
	Paused  = 1 << 61 // operators pause the cluster as well
	Moved   = 1 << 60 // members are renamed, and the store is put back to an older copy of itself
	Standby = 1 << 59 // it begins as a standby cluster
	Slots   = 1 << 58 // members keep log for one another
	Sites   = 1 << 57 // it becomes a standby cluster
	Habits  = 1 << 56 // it has permanent slots with a reader, backups, and a Patroni now and then
	// SyncTasks lets the tasks in member/synctasks.go find work. All fresh seeds have this mark. The recorded seeds of
	// past failures and of deliberate bugs lack it, because additional steps would change the schedule that they replay.
	SyncTasks = 1 << 55
)

// roughen has more kinds of faults happen, and happen more often.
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

// lengthen makes it the life of a cluster in use.
func (c *Config) lengthen(e *engine) {
	c.TTL, c.LoopWait = pick[time.Duration](e, 10, 30, 30, 60)*time.Second, 10*time.Second
	c.CommitEvery = pick[time.Duration](e, 1, 5, 20) * time.Second
	c.Sync.Silence = pick[time.Duration](e, 700, 2000) * time.Millisecond
	c.FaultEvery = pick[time.Duration](e, 3, 10, 30) * time.Minute
	c.FaultTime = pick[time.Duration](e, 3, 12, 24) * time.Hour
	c.Outage = pick(e, 0, time.Hour)
}

// mark does what the marks in the seed say.
func (c *Config) mark(e *engine, seed uint64) {
	c.SyncTasks = seed&SyncTasks != 0
	if seed&Rough != 0 {
		c.roughen(e)
	}
	if seed&Long != 0 {
		c.lengthen(e)
	}
	if seed&Slots != 0 {
		c.KeepSlots = time.Minute
	}
	if seed&Habits != 0 {
		c.Habits, c.KeepSlots = true, time.Minute
		for _, kind := range []string{"take backup", "raise setting", "unclear configuration", "patroni", "stray key", "archive hangs", "reinit"} {
			c.Kinds = append(c.Kinds, weighted{kind, 1 + e.rng.IntN(4)})
		}
	}
	if seed&Paused != 0 {
		c.Kinds = append(c.Kinds, weighted{"pause", 3 + e.rng.IntN(6)})
	}
	if seed&Standby != 0 {
		c.Standby, c.Versions = true, false // the versions before led none
		c.KeepWAL = 0                       // what its leader has missed for good nobody brings back
		c.Stays = newEngine(seed ^ 0x3131313131313131).chance(0.5)
	}
	if seed&Sites != 0 && seed&Moved == 0 { // whose agents take a configuration as they find it
		c.Sites, c.Versions, c.KeepWAL = true, false, 0
	}
	c.ByArchive = c.Sites && !c.Stays && newEngine(seed^0x4141414141414141).chance(0.3)
	c.Lossy = (c.Standby || c.Sites) && newEngine(seed^0x3737313137373131).chance(0.5)
	if c.Stays && !c.Lossy && seed&Moved == 0 { // else a person decides what is given up, or who is gone
		c.Kinds = append(c.Kinds, weighted{"lose store", 1})
	}
	if seed&Moved != 0 {
		// In a synchronous cluster the copy may name voters of another time, and who is renamed is none while nobody leads
		// (docs/safety.md, section 5).
		c.Sync.Mode = election.SyncOff
		c.Kinds = slices.DeleteFunc(c.Kinds, func(k weighted) bool { return k.kind == "change mode" })
		c.Kinds = append(c.Kinds, weighted{"rename", 2 + e.rng.IntN(5)}, weighted{"restore store", 2 + e.rng.IntN(5)})
	}
}

// add draws what came later. Each draws by itself, so that the other worlds are what they were.
func (c *Config) add(seed uint64) {
	if e := newEngine(seed ^ 0x2727272727272727); e.chance(0.25) { // others are copied from some members
		for i := range c.Tags {
			c.Tags[i].CloneFrom = e.chance(0.6)
		}
	}
	e := newEngine(seed ^ 0x7272727272727272)
	if e.chance(0.125) { // a leader whose server crashed lets others lead at once
		c.StartTimeout = 0
	}
	if e.chance(0.125) { // the log is removed under standbys that fell behind
		c.KeepWAL = 64 << 10
	}
	if e := newEngine(seed ^ 0x4747474747474747); e.chance(0.25) { // standbys take seconds to catch up
		c.CatchUp = pick(e, 2, 10)
	}
	c.Versions = newEngine(seed ^ 0x1717171717171717).chance(0.25) // the cluster is upgraded, and taken back, all the time
}

// Random draws a whole configuration.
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
		Strict: e.chance(0.4), Nodes: pick(e, 1, 1, 2), Silence: pick[time.Duration](e, 300, 700, 700, 2000) * time.Millisecond,
	}
	// Takeover by time alone (Sync.TimeOnly) is left out (docs/safety.md, hole 9). The draw is made, so that every seed keeps its world.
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
	c.mark(e, seed)
	return c
}
