// Package election decides which member may lead, which upstream each member follows, and when PostgreSQL is started,
// promoted, demoted, rewound or cloned. It is a pure function from a View to a Plan: it starts no goroutine, reads no
// clock, does no I/O and keeps no state. The agent, the simulator and the exhaustive check therefore run the same code.
//
// Provided that the View is accurate, the package guarantees the following:
//
//   - A plan makes a server writable only while this agent owns the leader key, identified by the revision that the
//     agent wrote, and the lease has not entered its safety margin.
//   - A plan removes or overwrites data only on a member that does not own the leader key, when the content of the data
//     directory is known and another member is known to lead the same system.
//   - No plan lets fewer standbys acknowledge a commit than the published quorum configuration assumes, performs a
//     quorum failover with fewer votes than each published set requires, or lets a member follow a leader against which
//     it has an active vote.
//   - An unobserved fact (the zero value) never leads to a writable server or to data removal.
//
// The package does not guarantee that no other server accepts writes. That follows from the lease arithmetic (lease.go)
// together with the fencer, which is a separate process.
//
// Decide evaluates the rules in the order that rules.go lists. The first role rule whose condition holds produces the
// plan. If that rule is marked steady, every matching reconcile rule adds its action. Rule IDs are stable: they appear
// in logs, metrics, the API, pghactl and docs/reference/rules.md.
package election
