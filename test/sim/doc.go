// Package sim runs whole clusters of the real core (election.Decide, the transaction builders and
// the codec of internal/dcs) in a simulated world: true time and drifting clocks, a network that
// delays, loses and holds back, a consensus store with leases, processes that are killed and frozen,
// PostgreSQL servers with write-ahead logs and timelines, and clients that remember what was
// acknowledged to them.
//
// Everything follows from one seed: the seed draws the configuration of the cluster, the kinds and
// rates of faults, and every delay. One thread of control runs it; the sequential parts of the
// simulated agents are coroutines that are resumed by the event queue only. So a seed that fails
// once fails always, and its story can be told afterwards.
//
// Servers replicate synchronously the way PostgreSQL does it: whether a commit waits is what the
// checkpointer has loaded, by whom it is released is what each walsender has loaded, and what a standby
// confirmed may arrive late (syncrep.go). Members freeze, vote, take over and promise, with everything
// that must outlive a process on the node's disk.
//
// The agent here is the member that ships (internal/member): the same code folds observations into facts, keeps the lease, arms the fencer,
// votes, promises, and says until when /primary is green. In the place of internal/agent and its adapters stands the shell, which answers from
// the simulated world. It repeats the shipped agent in three ways:
//   - it starts the member's loops and connects them to store and fencer (agent.go, fencerclient.go);
//   - it describes a member to the others, from a simulated server in place of an observed one (member.go, peers.go, look.go);
//   - it orders the steps of a copy, a rewind and the wait for a promotion (data.go, own.go).
//
// Not simulated: the agent's background tasks (none of which changes synchronous_standby_names), the shortcut for loading
// that setting before a promotion, and a Patroni that makes decisions.
//
// Marks in a seed (config.go) say what is special in its world.
//
// A run has two phases. While faults happen, the invariants (checks.go) are looked at whenever the
// state they speak about changes. Then everything is healed, and the cluster must become writable,
// with all members streaming, within a stated time.
//
// For each invariant there is a deliberate bug (bugs.go) that the checks must catch.
package sim
