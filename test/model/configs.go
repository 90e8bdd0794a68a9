package model

import (
	"maps"
	"slices"

	"github.com/pgha/pgha/internal/election"
)

// async returns a configuration without synchronous replication, in which failover depends on lease expiry.
func async(members int, left map[budget]int) Config {
	return with(Config{Members: members, Clock: true}, left)
}

// quorum returns a configuration without time, in which commits wait for any wait standbys.
func quorum(members, wait int, left map[budget]int) Config {
	return with(Config{Members: members, Mode: election.SyncQuorum, Nodes: wait}, left)
}

// chosen returns a configuration of three members in which commits wait for one designated standby.
func chosen(left map[budget]int) Config {
	return quorum(3, 1, left).but(func(c *Config) { c.Mode = election.SyncOn })
}

// losing returns a configuration in which any one member loses the end of its WAL in a crash.
func losing(members, wait int, left map[budget]int) Config {
	c := quorum(members, wait, map[budget]int{budLoseWAL: 1, budCommit: 1, budFreeze: members - wait, budVote: members})
	maps.Copy(c.Left, left)
	return c.but(func(c *Config) { c.Prompt, c.Caused, c.Strict = true, true, true })
}

// failsafe returns an asynchronous configuration in which promises can extend the leader lease.
func failsafe(members int, left map[budget]int) Config {
	return async(members, left).but(func(c *Config) { c.Failsafe = true })
}

// faulty returns the configurations with a fault budget.
func faulty() []Config {
	return []Config{
		allFaults(1, 1, nil),
		allFaults(2, 1, nil),
		allFaults(1, 1, map[budget]int{budCommit: 3}),
		allFaults(1, 2, only(budFreezeNode, budPartition)),
		allFaults(1, 2, map[budget]int{budCommit: 0}),
		allFaults(2, 2, map[budget]int{budCommit: 0}),
		allFaults(1, 2, nil),
		allFaults(2, 2, nil),
		// An operator intervenes with a switchover, or by removing members from the set and adding them again. A manual
		// failover is excluded because it overrides the votes and may lose commits.
		allFaults(1, 1, map[budget]int{budSwitchover: 1}),
		allFaults(1, 1, map[budget]int{budNoSync: 2}),
		// Three faults: one for each of two successive failovers, and one more.
		allFaults(1, 3, map[budget]int{budCommit: 3}),
		// With time, in synchronous and in asynchronous mode.
		allFaults(1, 1, nil).but(func(c *Config) { c.Clock = true }),
		allFaults(0, 1, nil).but(func(c *Config) { c.Clock, c.Mode = true, election.SyncOff }),
	}
}

// allFaults returns a configuration of three members with at most the given total of faults. Commits wait for any wait
// standbys, and the leader changes at most twice. The faults are node freezes, partitions, agent and server crashes,
// unknown outcomes, a stuck watch and a replaced disk. Watches are prompt unless stuck, and a member loses contact with
// the leader only because of a counted fault.
func allFaults(wait, faults int, left map[budget]int) Config {
	c := quorum(3, wait, map[budget]int{
		budFaults: faults, budAgentKill: 1, budServerCrash: 1, budUnknown: 1, budFreezeNode: faults,
		budPartition: faults, budStuck: 1, budReclone: 1, budFreeze: 2 * (3 - wait), budLeaderEpochs: 2, budCommit: 1,
	})
	maps.Copy(c.Left, left)
	return c.but(func(c *Config) { c.Prompt, c.Caused = true, true })
}

// only disables all faults except the given kinds.
func only(kinds ...budget) map[budget]int {
	left := map[budget]int{}
	for b := range numBudgets {
		if b.fault() && !slices.Contains(kinds, b) {
			left[b] = 0
		}
	}
	return left
}

func with(c Config, left map[budget]int) Config {
	c.Left = map[budget]int{budLeaderEpochs: 1}
	maps.Copy(c.Left, left)
	return c
}

func (c Config) but(change func(*Config)) Config {
	change(&c)
	c.Name = c.Key()
	return c
}

// Configs returns the configurations that the safety argument requires. Each is explored up to the state limit.
func Configs() []Config {
	tail := func(c *Config) { c.Tail = true }
	split := func(c *Config) { c.Split = true }
	time := func(c *Config) { c.Clock = true }
	all := []Config{
		// Concurrent votes, without other faults.
		quorum(2, 1, map[budget]int{budCommit: 3, budFreeze: 2, budLeaderEpochs: 2, budAgentKill: 1}).but(tail),
		quorum(3, 2, map[budget]int{budFreeze: 1}).but(tail),
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2}),
		quorum(3, 2, map[budget]int{budCommit: 1, budFreeze: 2}),
		chosen(map[budget]int{budCommit: 1, budFreeze: 2}),
		quorum(4, 2, map[budget]int{budFreeze: 2}),
		quorum(4, 2, map[budget]int{budCommit: 1, budFreeze: 1}),
		// Late responses: a request may commit long before its sender is notified. A member may vote twice in one
		// freeze.
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2}).but(split),
		quorum(2, 1, map[budget]int{budCommit: 1, budFreeze: 2, budVote: 3, budUnknown: 1}).but(split),
		quorum(3, 2, map[budget]int{budCommit: 1, budFreeze: 1, budVote: 2}).but(split),
		quorum(3, 1, map[budget]int{budNoSync: 2, budCommit: 1}).but(func(c *Config) { c.Split, c.Tail = true, true }),
		// One additional fault of each kind.
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budUnknown: 1}),
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budAgentKill: 1}),
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budServerCrash: 1}),
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budFreezeNode: 1}),
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budReclone: 1}).but(func(c *Config) {
			c.OldCopies = true
		}),
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 3}),
		quorum(3, 2, map[budget]int{budCommit: 1, budFreeze: 1, budUnknown: 1}),
		quorum(3, 2, map[budget]int{budCommit: 1, budFreeze: 1, budAgentKill: 1}),
		quorum(3, 2, map[budget]int{budCommit: 1, budFreeze: 1, budServerCrash: 1}),
		// Two successive failovers. The second depends on the sets that the first inherited.
		quorum(3, 2, map[budget]int{budCommit: 1, budFreeze: 2, budLeaderEpochs: 2}),
		// the second failover may need only one vote
		quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 3, budLeaderEpochs: 2}),
		quorum(3, 1, map[budget]int{budCommit: 2, budFreeze: 4, budLeaderEpochs: 2}),
		// One member loses WAL, while other servers crash too, or during a second failover.
		losing(2, 1, map[budget]int{budServerCrash: 1}),
		losing(3, 1, nil),
		losing(3, 1, map[budget]int{budServerCrash: 1}),
		losing(3, 2, map[budget]int{budServerCrash: 1, budFreeze: 2}),
		losing(3, 1, map[budget]int{budServerCrash: 1, budFreeze: 4, budVote: 4, budLeaderEpochs: 2}),
		// Three commits.
		quorum(3, 1, map[budget]int{budCommit: 3, budFreeze: 2}),
		// Members join and leave the set, with and without strict mode.
		quorum(3, 1, map[budget]int{budNoSync: 2, budCommit: 1}).but(tail),
		quorum(3, 1, map[budget]int{budNoSync: 2, budUnknown: 1, budCommit: 1}).but(tail),
		quorum(3, 1, map[budget]int{budNoSync: 1, budAgentKill: 1, budCommit: 1}).but(tail),
		quorum(3, 1, map[budget]int{budNoSync: 1, budFreeze: 2}),
		quorum(3, 1, map[budget]int{budCut: 2, budAbsent: 2, budCommit: 1}).but(tail),
		chosen(map[budget]int{budCut: 1, budAbsent: 1, budCommit: 1, budFreeze: 1}),
		chosen(map[budget]int{budCut: 2, budAbsent: 2, budCommit: 1}).but(func(c *Config) {
			c.Strict, c.Tail = true, true
		}),
		// A switchover that races with a quorum failover, also with time.
		quorum(3, 2, map[budget]int{budSwitchover: 1, budFreeze: 1}),
		quorum(2, 1, map[budget]int{budSwitchover: 1, budFreeze: 1, budCommit: 1}).but(time),
		quorum(2, 1, map[budget]int{budFreeze: 1, budCommit: 1, budFreezeNode: 1}).but(func(c *Config) {
			c.Clock, c.ClockStops = true, true
		}),
		// An operator deletes the new leader's key before the previous leader has noticed the failover.
		quorum(3, 2, map[budget]int{budDelete: 1, budFreeze: 1, budLeaderEpochs: 2}).but(time),
		// Asynchronous mode.
		async(2, map[budget]int{budServerCrash: 1, budLostProbe: 1}).but(tail),
		async(2, map[budget]int{budLeaderEpochs: 2, budLostProbe: 1}),
		async(2, map[budget]int{budAgentKill: 1, budLostProbe: 1}),
		async(2, map[budget]int{budDelete: 1, budLostProbe: 1}).but(func(c *Config) { c.Split = true }),
		async(2, map[budget]int{budGhost: 1, budLostProbe: 1}),
		async(2, map[budget]int{budFreezeNode: 1, budLostProbe: 1}),
		async(2, map[budget]int{budFreezeNode: 1, budDelete: 1, budLeaderEpochs: 2, budLostProbe: 1}),
		async(2, map[budget]int{budSwitchover: 1, budCommit: 1}),
		async(2, map[budget]int{budSwitchover: 1, budUnknown: 1, budAgentKill: 1}),
		async(2, map[budget]int{budSwitchover: 1, budFailover: 1}),
		async(3, map[budget]int{budLostProbe: 1}),
		async(3, map[budget]int{budSwitchover: 1}),
		failsafe(2, map[budget]int{budRounds: 2, budLostProbe: 1, budAgentKill: 1}),
		failsafe(3, map[budget]int{budRounds: 2, budLostProbe: 1}),
	}
	all = append(all, faulty()...)
	for i := range all {
		all[i].Name = all[i].Key()
	}
	return all
}
