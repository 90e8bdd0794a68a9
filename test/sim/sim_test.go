package sim

import (
	crand "crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// These environment variables control the tests. PGHA_SIM_SEEDS is the number of fresh seeds; fractions of that number
// are run with each seed flag in addition. PGHA_SIM_LONG_RUNS is the number of long runs. PGHA_SIM_FIRST is the first
// seed of both, and is random by default; seeds from 9223372036854775808 have the Rough flag. PGHA_SIM_SEED replays one
// seed with its full trace.
const (
	seedsVariable    = "PGHA_SIM_SEEDS"
	longRunsVariable = "PGHA_SIM_LONG_RUNS"
	seedVariable     = "PGHA_SIM_SEED"
	firstVariable    = "PGHA_SIM_FIRST"
	freshSeeds       = 150
	freshLongRuns    = 2
	// traceLines is the number of trace lines printed for a failing seed.
	traceLines = 120
	// progressInterval is the interval between progress reports.
	progressInterval = 10 * time.Second
)

// corpus returns the seeds that always run: the lowest ones and those that have failed in the past.
func corpus() []uint64 {
	seeds := []uint64{
		144118488121032933, 144115188075860960, 144115188075861028,
		5035642170741, 11512820437985, 12590728319010, 652056379066, 2840392579720, 30820480972, 77000513, 79001531,
		80000074, 80001904, 80001981, 81000582, 17180865305736, 16270046738950, 46, 81, 88, 97, 100, 104, 119, 121, 165,
		175, 253, 270, 316, 336,
		411001177, 411010021, 512000007676, 613000006470, 613000007993, 613000014246, 815000003429, 917000006872,
		918000004389, 921000001394, 931000010439, 932000054678, 932000067900, 932000126742,
		Rough + 2225, Rough + 6918, Rough + 932049237, Rough + 932076958,
		Paused + 59, Paused + 2034, Paused + 2211, Paused + 2390, Paused + 4038, Paused + 6624, Paused + 7377,
		Paused + 8801003637, 9902002342,
		100148456, 500051523, 600296402, 600589615, Paused + 100000015, 300133842,
		Paused + 700003185, Paused + 700021358, Paused + 800011059, Paused + 800018779, Paused + 900001485,
		Paused + 1000011075, Paused + 1100002013, Paused + 1400010517, Paused + 1400023390, Paused + 4000020273,
		Paused + 8000051780, Paused + 430037582, Paused + 440027071, Paused + 700162889, Paused + 600438639,
		Paused + 500027436, 900009308, 2100072255, 2500040235, 61, 339, 353, 4000231237, 5000036371, 40000317881,
		Paused + 60000539987, Paused + 60000587783, Paused + 165, Paused + 990, 6493905487185, 2305849503119165418,
		2305844022365048149, 30001445, 7004674, Sites + 100369, 26, 82, 1059, 2024,
		1152931198860939450, 1152921505506862384, 2305845349244339785,
		629, 693, Moved + 15, Paused + 295, Paused + 511, 576472013441140708, 576460752308425483, Paused + 33,
		Standby + 25, Standby + 1941, 17077637435298,
		36036830693210410, // a member that could not reach its source for a rewind must then be cloned
		54053350331002040, // clock drift shortens a lease of the document store
		// the remote cluster loses WAL
		576473260530007570, Standby + 2296, Sites + 2004, Standby + 7000039, Sites + 7000306, 9367523371680,
		229, 246, 576460761403425271,
		Features, Features + 8, Features + 28, Features + 83, Features + 159, Features + 588, Features + 111,
		Features + 1418, Features + 1510, Rough + Features + 31, Rough + Features + 45,
		Sites + Paused + 2, Sites + Paused + 920, 2449958197289556991, Sites + 10806, 1152921545606851078,
		2377900644251632702,
		2486002584518408997, // a renewal during a pause overtakes the release of the key
	}
	for s := range uint64(20) {
		seeds = append(seeds, s, Moved+s, Standby+s, Sites+s)
	}
	for _, s := range []uint64{6, 8, 17, 25, 29, 39} {
		seeds = append(seeds, Health+SyncTasks+s)
	}
	seeds = append(seeds, Undeclared+Features, Undeclared+Features+8, Undeclared+Features+28, Undeclared+Features+83)
	seeds = append(seeds, Slots+1, Slots+2, Slots+Moved+1, Slots+Standby+1, Slots+Paused+1)
	seeds = append(seeds, SmallDisks+Slots+1, SmallDisks+Slots+Paused+2, SmallDisks+Features+1, SmallDisks+Features+8)
	seeds = append(seeds, 109212624720500272) // a standby restarted endlessly to copy a slot that it then released
	seeds = append(seeds, 36102804768335680)  // an upgrade took a diverged standby for one that had all WAL
	seeds = append(seeds, 36102804768335881)  // the upgraded member ignored its failsafe promise
	seeds = append(seeds, 36320850476690589)  // a restored member was measured against the discarded history
	seeds = append(seeds, 36380640739852325)  // upgraded data counted as discarded by an earlier restore
	// A rollback of the document undid the renewal that the leader's deadline was based on.
	seeds = append(seeds, 1206966045744550190)
	seeds = append(seeds, 2485991886160774557) // a standby leader was reinitialized from a remote cluster that lagged
	seeds = append(seeds, 36317984151225857)   // a suspended primary acknowledged a commit that a restore had discarded
	seeds = append(seeds, 36381790990626661)   // a leftover switchover request must not keep the operator from repeating a failover
	seeds = append(seeds, 36396022468600990)   // an upgrade began before a restore had ended, which was accepted again
	seeds = append(seeds, 36396022468601807)   // an outdated member was cloned although it had a restore record
	seeds = append(seeds, 36396022468602931)   // outdated members and one with a restore record waited for each other
	seeds = append(seeds, 36396022468603107)   // a leader expected a restored member to receive its last WAL
	seeds = append(seeds, 36396022468604957)   // a manual failover to discarded data is interrupted, and must be repeated
	seeds = append(seeds, 1477184142228931133) // a release without a response rewrote the key that a rollback brought back
	seeds = append(seeds, 36046389205008441)   // a response from an earlier election counted as the last leader's position
	seeds = append(seeds, 36046389205008664)   // a primary lost WAL in a crash during a requested restart
	seeds = append(seeds, 36028797019064191)   // an epoch without a status revision was released again and again
	seeds = append(seeds, 36046389205008693)   // a leader recovered in place before it had seen its first set
	return seeds
}

func try(t *testing.T, seed uint64) Result {
	t.Helper()
	r := Run(seed, false)
	if r.Violation != nil {
		t.Error(Run(seed, true).Report(traceLines))
	}
	return r
}

// This test also verifies coverage: the corpus must reach most rules and interrupt every long job with a crash.
func TestCorpus_KeepsInvariants(t *testing.T) {
	t.Parallel()
	reached, interrupted := map[string]int{}, map[string]int{}
	for _, seed := range corpus() {
		r := try(t, seed)
		for id, n := range r.Rules {
			reached[id] += n
		}
		for kind, n := range r.Interrupted {
			interrupted[kind] += n
		}
	}
	for _, kind := range []election.JobKind{
		election.JobStart, election.JobPromote, election.JobDemote, election.JobHandOver, election.JobRewind,
		election.JobClone, election.JobCompare,
	} {
		if interrupted[string(kind)] == 0 {
			t.Errorf("no crash interrupted a %s job: %v", kind, interrupted)
		}
	}
	for _, id := range []string{
		"lease.expiring", "lease.key_deleted", "leader.restart_in_place", "leader.promote", "leader.steady",
		"leader.wait_backends",
		"member.follow", "member.clone", "member.compare", "member.steady", "member.down_diverged", "race.acquire",
		"race.wait_lease", "race.yield", "race.not_eligible", "bootstrap.claim", "bootstrap.run", "switchover.hand_over",
		"switchover.refused", "stop.done", "freeze.freeze", "freeze.vote", "freeze.acquire", "freeze.withdraw",
		"freeze.thaw",
		"leader.failsafe", "leader.crash_release", "vacant.await_successor", "race.wait_votes",
		"lease.lost_in_pause", "pause.take_free_key", "pause.release", "pause.primary_without_key", "pause.no_leader",
		"race.wait_resumed", "store.restore_leader_key", "store.wait_after_rollback",
		"lease.lost_as_standby", "remote.start", "remote.hand_over", "remote.follow", "remote.steady", "leader.reserve",
		"remote.step_down", "remote.stay_primary", "remote.diverged", "remote.keep_data", "remote.restart",
		"remote.not_streaming", "bootstrap.probe_remote", "bootstrap.join_remote",
		"member.take_over_patroni", "member.restart_for_settings",
		"member.copy_slots", "reconcile.logical_slots", "reconcile.release_slots",
		"vacant.restore", "store.key_without_lease",
		"stop.announce",
		"leader.restart_for_sessions", "member.restart_for_sessions", "vacant.restart_for_sessions",
		"leader.request_switchover",
	} {
		if reached[id] == 0 {
			t.Errorf("rule %s was never reached", id)
		}
	}
}

// Very few random seeds reach these rules, so any change of timing would lose a seed of the
// corpus. The faults are selected instead.
func TestCorpus_ReachesRareRules(t *testing.T) {
	t.Parallel()
	for rule, c := range map[string]struct {
		first uint64
		kinds []weighted
	}{
		"leader.wait_config":        {Features, []weighted{{"switchover, ambiguous configuration", 1}}},
		"freeze.restore_hangs":      {Features, []weighted{{"archive hangs", 2}, {"power off", 1}}},
		"freeze.start":              {22, []weighted{{"kill postmaster", 2}, {"kill everything", 1}, {"power off", 1}}},
		"leader.abdicate":           {Health, []weighted{{"crash loop", 2}, {"misconfigure", 1}}},
		"race.lost_wal":             {LostWAL, []weighted{{"lose WAL", 1}}},
		"freeze.acquire_for_voters": {LostWAL, []weighted{{"lose WAL", 1}}},
		"leader.resign":             {Health + 31, []weighted{{"stall disk", 1}, {"freeze server", 1}}},
		"leader.restart_stalled":    {Health, []weighted{{"stall disk", 1}, {"freeze server", 2}, {"power off", 1}}},
		"remote.not_demoted":        {Sites + Paused, []weighted{{"pause", 1}}},
		"remote.refuse_restart":     {Sites + Paused, []weighted{{"pause", 1}, {"restart", 3}}},
	} {
		reached := false
		for seed := c.first; seed < c.first+500 && !reached; seed++ {
			cfg := Random(seed)
			cfg.Kinds, cfg.FaultEvery = c.kinds, 2*time.Second
			r := RunConfig(seed, cfg, false)
			if r.Violation != nil {
				t.Fatal(RunConfig(seed, cfg, true).Report(traceLines))
			}
			if reached = r.Rules[rule] > 0; reached {
				t.Logf("seed %d reaches %s", seed, rule)
			}
		}
		if !reached {
			t.Errorf("rule %s was never reached", rule)
		}
	}
}

// This test prints the full trace of PGHA_SIM_SEED, if it is set.
func TestReplay_PrintsTrace(t *testing.T) {
	seed, err := strconv.ParseUint(os.Getenv(seedVariable), 10, 64)
	if err != nil {
		return
	}
	r := Run(seed, true)
	fmt.Println(r.Report(1 << 30))
	if r.Violation != nil {
		t.Errorf("seed %d: %s", seed, r.Violation)
	}
}

// This test runs new seeds on all processors. A cluster-hour is one simulated hour of one cluster, including bootstrap,
// faults and recovery. CPU time is the user and system time of this process, including garbage collection.
func TestFreshSeeds_KeepInvariants(t *testing.T) {
	first := firstSeed(t) | SyncTasks
	// The heap is small, so the cost of garbage collection depends on its frequency. With a much higher percentage the
	// working set would no longer fit in the CPU caches.
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	seeds := envInt(seedsVariable, freshSeeds)
	used := cpuTime(t)
	all := tryFresh(t, "seeds", first, seeds)
	all += tryFresh(t, "seeds with lost WAL", first|LostWAL, seeds/4)
	all += tryFresh(t, "seeds with pauses", first|Paused, seeds/4)
	all += tryFresh(t, "seeds with renames and store rollbacks", first|Moved, seeds/8)
	all += tryFresh(t, "seeds of standby clusters", first|Standby, seeds/8)
	all += tryFresh(t, "seeds with slots on standbys", first|Slots|Moved, seeds/8)
	all += tryFresh(t, "seeds with demotion to a standby cluster", first|Sites, seeds/16)
	all += tryFresh(t, "seeds with pauses and demotion to a standby cluster", first|Sites|Paused, seeds/16)
	all += tryFresh(t, "seeds with backups, permanent slots and Patroni", first|Features, seeds/8)
	all += tryFresh(t, "seeds with point-in-time recovery", first|Restores, seeds/4)
	all += tryFresh(t, "seeds with major upgrades", first|Upgrades, seeds/8)
	all += tryFresh(t, "seeds with restores and major upgrades", first|Restores|Upgrades, seeds/4)
	all += tryFresh(t, "seeds with an undeclared logical slot", first|Features|Undeclared, seeds/16)
	all += tryFresh(t, "seeds with little space for WAL", first|Features|SmallDisks, seeds/16)
	all += tryFresh(t, "seeds with cascades and unhealthy servers", first|Health, seeds/8)
	all += tryFresh(t, "seeds with refused connections", first|Refusals, seeds/8)
	all += tryFresh(t, "seeds with closed ports", first|ClosedPorts, seeds/8)
	all += tryFresh(t, "seeds on the document store", first|Document, seeds/8)
	all += tryFresh(t, "seeds with rollbacks of the document store", first|Document|Moved, seeds/32)
	all += tryFresh(t, "seeds with lost renewals", first|Document|LostRenewals, seeds/16)
	all += tryFresh(t, "seeds with preemption", first|Preempt, seeds/4)
	all += tryFresh(t, "seeds with preemption and pauses", first|Preempt|Paused, seeds/8)
	all += tryFresh(t, "long runs", first|Long|Paused, envInt(longRunsVariable, freshLongRuns))
	fmt.Printf("sim: total: %.0f simulated cluster-hours, %.0f per CPU minute\n", all.Hours(),
		all.Hours()/(cpuTime(t)-used).Minutes())
}

func envInt(variable string, otherwise int) int {
	if n, err := strconv.Atoi(os.Getenv(variable)); err == nil {
		return n
	}
	return otherwise
}

// tryFresh runs a sweep and returns the total simulated time.
func tryFresh(t *testing.T, what string, first uint64, want int) time.Duration {
	t.Helper()
	wall := time.Now //nolint:forbidigo // measures the duration of the sweep; no run depends on it
	begin, used := wall(), cpuTime(t)
	lastReport := begin
	sum := Sweep(first, want, func(sum Totals) {
		if now := wall(); now.Sub(lastReport) >= progressInterval {
			lastReport = now
			fmt.Printf("sim: %d of %d %s in %s: %s\n", sum.Seeds, want, what, now.Sub(begin).Round(time.Second),
				throughput(sum, cpuTime(t)-used))
		}
	})
	fmt.Printf("sim: %d %s from %d in %s on %d processors: %s; "+
		"%d commits, %d lost, %d failovers, %d switchovers, slowest recovery %s\n",
		sum.Seeds, what, first, wall().Sub(begin).Round(100*time.Millisecond), runtime.GOMAXPROCS(0),
		throughput(sum, cpuTime(t)-used),
		sum.Acked, sum.Lost, sum.Failovers, sum.HandOvers, sum.Slowest)
	if sum.Failed != nil {
		t.Error(Run(sum.Failed.Seed, true).Report(traceLines))
	}
	return sum.Virtual
}

// throughput formats the amount of simulation per unit of CPU time.
func throughput(sum Totals, used time.Duration) string {
	faults := 0
	for _, n := range sum.Faults {
		faults += n
	}
	return fmt.Sprintf("%.1f seeds per CPU second, %.0f simulated cluster-hours and %.0f faults per CPU minute",
		float64(sum.Seeds)/used.Seconds(), sum.Virtual.Hours()/used.Minutes(), float64(faults)/used.Minutes())
}

// firstSeed returns PGHA_SIM_FIRST, or a random seed if it is not set.
func firstSeed(t *testing.T) uint64 {
	t.Helper()
	if n, err := strconv.ParseUint(os.Getenv(firstVariable), 10, 64); err == nil {
		return n
	}
	var random [8]byte
	if _, err := crand.Read(random[:]); err != nil {
		t.Fatal(err)
	}
	return binary.LittleEndian.Uint64(random[:]) >> 20
}

func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func TestReplay_IsDeterministic(t *testing.T) {
	t.Parallel()
	for _, seed := range []uint64{1, 7, 46, 121, Preempt + 1} {
		first, second := Run(seed, false), Run(seed, true)
		if first.Hash != second.Hash || first.Events != second.Events || first.Acked != second.Acked {
			t.Errorf("seed %d: got hash %x after %d events, but %x after %d with tracing", seed, first.Hash,
				first.Events, second.Hash, second.Events)
		}
		third := Run(seed, true)
		if !slices.Equal(second.Trace, third.Trace) {
			t.Errorf("seed %d: the traces differ:\n%s\n---\n%s", seed, strings.Join(second.Trace, "\n"),
				strings.Join(third.Trace, "\n"))
		}
	}
}
