// Package sim is a deterministic simulator for pgha clusters. It runs the production election rules (election.Decide)
// and the transaction builders and codec of internal/dcs. It simulates drifting clocks, a network that delays and drops
// messages, a consensus store with leases, processes that are killed or frozen, PostgreSQL servers with WAL and
// timelines, and clients that record their acknowledged commits.
//
// A single seed determines the cluster configuration, the kinds and rates of faults, and every delay. A run is
// single-threaded: the sequential parts of the agents are coroutines that only the event queue resumes. A failing seed
// therefore always fails, and can be replayed with a trace. Flags in the seed (config.go) enable special
// configurations.
//
// Tasks switch when they wait. A member holds its lock at all other times, except in calls to its environment, and a
// task that waits with the lock held panics. Seeds with the flag Preempt also switch tasks around calls that do not
// wait here, such as file writes.
//
// Synchronous replication works as in PostgreSQL (syncrep.go). The checkpointer's setting determines whether a commit
// waits, each walsender's setting determines which standbys release it, and confirmations may arrive late. Members
// freeze, vote, fail over and make promises, and their durable state is kept on the simulated disk.
//
// Each agent runs the production internal/member, which processes observations, renews the lease, arms the fencer,
// votes, makes promises and computes the result of /primary. The type adapter replaces internal/agent. It duplicates
// the production agent in three areas:
//   - starting the member's loops and connecting them to the store and the fencer (agent.go, fencerclient.go);
//   - describing a member to its peers (member.go, peers.go, observe.go);
//   - sequencing the steps of a clone, a rewind and a promotion (data.go, server_ops.go).
//
// The simulator does not cover the agent's background tasks (none of which changes synchronous_standby_names), the
// shortcut for loading that setting before a promotion, or decisions made by Patroni.
//
// A run has two phases. During the fault phase, each invariant (checks.go) is checked whenever the relevant state
// changes. Then all faults are healed, and the cluster must have a writable primary and streaming standbys within a
// time limit.
//
// Each invariant has a seeded bug (bugs.go) that the checks must detect.
package sim
