// Package model is an explicit-state model checker for pgha. It explores every interleaving of agents, servers,
// fencers, the store and clients, for small numbers of members, commits and faults. The production election.Decide
// makes all decisions, and the production builders in internal/dcs create all transactions, which a small exact
// interpreter executes. Decide is deterministic, so it is called once for each distinct view.
//
// # Abstractions and their soundness
//
//   - Time. A leader lease, a lease and a fencer's deadline each have an abstract age: fresh, optionally overdue, past
//     the agent's demotion time, past the fencer's deadline, and expired. All clocks of one member tick together, at
//     arbitrary points. Every order of these thresholds is therefore explored, and no result depends on a duration. The
//     wait after a key deletion can end only when every previously renewed leader lease has ended. The model assumes
//     that the safety margin covers drift and delay.
//   - Network. Any probe may get no response, and any WAL record may arrive late. At each decision a voter may or may
//     not have contact with its leader. A request to the store is executed, is lost, or has an unknown outcome and is
//     executed immediately, later or never.
//   - Watches. Each agent holds an earlier snapshot and may take the latest one at any time. A delayed snapshot is
//     equivalent to one that was taken earlier and acted on late, so no queue is needed. An agent decides when it takes
//     a snapshot. If the decision takes effect immediately, the agent may also decide later.
//   - Revisions. Some keys are never compared with other keys by revision: votes, offers, the quorum configuration and
//     the failsafe set. Each has a separate counter between two writes of the ordered keys, which merges
//     indistinguishable orders. Equality and order remain exact for all revisions that are compared.
//   - WAL. The WAL is a list of (timeline, commit) records, and a position is an index into it.
//   - Lost WAL. In some configurations one server loses its last commits in a crash. A member then waits for the
//     positions of the others without a timeout, as P2 assumes that they return in time.
//   - Commits. A commit counts as acknowledged as soon as it can be, because the earliest time is the worst case.
//   - Member keys are always current, except for the data ID, which may lag. Probe responses are current. Any subset of
//     members may respond, and the responses are used for only one decision.
//   - The leader does not see votes against it. The real leader ignores them too, except that it allows the voters a
//     longer timeout.
//
// States are compared exactly, not by hash: each is stored as the IDs of its parts (visited.go). Indistinguishable
// states are merged (reduce.go). The reductions remove requests that can no longer commit, the order of request slots,
// votes of other leader epochs in a snapshot, the state of an agent that makes no more decisions, and a standby's
// connection when no commit can wait for it. Each reduction is justified where it is implemented. Config.Full disables
// them, and a test compares the results. There is no symmetry reduction, because the rules break ties by member name.
//
// # Reimplemented code
//
// The rules, the transactions and the published formats are production code. The agent's work between two decisions is
// not: the real code blocks on clocks and connections, whereas each model step must be a pure function of a state of a
// few hundred bytes, with millions of states per configuration. The following parts are therefore reimplemented in
// minimal form. The simulator in test/sim runs the real code.
//
//   - internal/election/lease: renew, extend, grant and startAgent in clock.go, and adopt, arm and drop in act.go.
//     Times are represented as ages.
//   - internal/member: jobs in job.go, request outcomes in requests.go, the release in act.go, the freeze, the
//     synchronous setting and the server's files in server.go, and failsafe rounds in failsafe.go.
//   - The tracking of a deleted leader key in election.Store: gapAfter in requests.go.
//   - PostgreSQL and the fencer: server.go, and tick in clock.go.
//
// A change to any of these must be repeated here. Each seeded bug (bugs.go) is a plausible mistake in one of them.
//
// # Bounds
//
// Each Config limits the number of events of each kind (Config.Key). In addition, the model allows at most 15 writes of
// the ordered keys, 14 writes of each other key between two of those, 12 WAL records, 7 timelines, 4 leases per member,
// 4 published sets, two requests in flight per member, two late requests in total, and one vote per freeze. Result
// counts the transitions that these limits truncate.
//
// The following are not modeled: the status, history and config keys (decisions see them as unwritten), slots, tags
// other than nosync, cascading replication, pause, bootstrap, Patroni members, a replaced store, responses from a
// deposed store leader, a fencer crash, a crash during a clone, and mixed agent versions.
//
// Unless Config.Tail is set, the actions of the other members after the last leader change are not explored. In the
// configurations with a fault budget (allFaults), the total number of faults is bounded, watches are prompt unless
// stuck, and contact with a leader is lost only because of a fault (mayLose). The other configurations cover a voter
// that briefly loses a healthy leader. configs.go lists the explored configurations.
//
// # Invariants
//
// The simulator uses the same numbers. These invariants are checked in every state:
//
//   - I-01: each new leader has a new epoch.
//   - I-02: the fencer's deadline is no later than the lease expiry.
//   - I-03: in asynchronous mode, no two servers can acknowledge commits.
//   - I-04: a new leader has every acknowledged commit when it acquires or is handed the key, and when it is a primary.
//   - I-05: no commit is acknowledged that the current leader lacks.
//   - I-06, I-07: a member with an active vote has no more WAL than it reported, receives none, and does not follow the
//     old leader again.
//   - I-08, including I-11: every setting that a process may be using intersects every quorum of the published sets.
//   - I-09: every member that could win under the published sets has every acknowledged commit.
//   - I-10: a previous leader's quorum configuration is not published in a later epoch.
//   - I-12: a server is writable only while its fencer is armed.
//   - I-13, I-16: the key is released, handed over, or acquired by lease expiry only while no other server can write.
//   - I-14: in asynchronous mode, there are never two healthy primaries. In the synchronous modes, heartbeats never
//     confirm a primary that has a successor.
//   - I-15, checked through I-16 in the failsafe configurations: a promise holds while its recipient can still write.
//   - I-17: neither streaming nor archive recovery crosses a divergence.
//   - I-18: no acknowledged commit is overwritten that the source lacks.
//   - The guard rejects no plan.
//
// The model does not check the clock rates and delays in I-02 and I-03 (the safety margin covers them), the time for
// which a confirmation is valid in I-14, or the rewind operation itself in I-18.
//
// # Liveness
//
// In completely explored configurations, a good state must be reachable from every state without further faults. A good
// state has one primary that all members follow, no frozen member, one published set and no waiting commit. Under fair
// scheduling a good state is therefore reached, which establishes L1, L2, L4, L5 and, in the failsafe configuration,
// L6.
//
// L3 is checked as a bound. Faults may end at any time (stabilizeSteps). After that, a leader that is reachable by as
// many members as its commits wait for loses the key at most once more. This is explored completely with prompt
// watches.
package model
