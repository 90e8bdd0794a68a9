// Package cluster runs pgha clusters of real processes for tests, the demo and the benchmark. Agents, PostgreSQL, etcd
// and HAProxy run on loopback addresses, or with each member in its own network namespace so that links can be cut.
//
// The package follows these rules:
//
//   - A method that injects a fault returns only after verifying it: the process has exited or stopped, or no packet
//     gets through. A test whose fault did not happen must fail.
//   - Every wait has a condition. A timeout error includes a dump of the cluster: members, decisions, log tails and
//     etcd keys.
//   - Clients record in a Ledger which server acknowledged each write, and when. Pure functions, which have their own
//     negative tests, check the ledger.
//   - All started processes, and no others, are killed by PID at the end, even if the test process dies.
package cluster
