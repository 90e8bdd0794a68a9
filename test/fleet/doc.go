// Command fleet measures how many clusters one etcd can serve, and publishes the results in docs/development/benchmarks.md.
//
// All members run in this process. Each has the production decision loop, lease renewal and failsafe mode
// (internal/member) and its own production etcd client, connected to a real etcd with three members. PostgreSQL, the
// fencer and the requests between members are fakes that respond immediately. No fault is injected into the clusters, so
// every promotion is a false failover.
package main
