// Command bench compares pgha with Patroni: how long clients cannot write after each kind of fault.
// It publishes the results in docs/development/benchmarks.md, and summaries in
// docs/performance.md and the README.
//
// An outage is the longest gap between two acknowledged writes around the fault. Two clients each write 100 rows a
// second and retry after a failure: one through HAProxy, and one with a connection string that lists every member. The
// fault "none" measures the gaps that an undisturbed writer sees.
//
// In a busy row, the servers have 1 GB of shared buffers, and pgbench uses half of the machine's capacity over 200
// connections.
//
// With -disturbances, it measures pauses, cuts and stalls instead, on hosts that `pgha-agent init` has set up. With
// -interfaces, it times the commands, routes and pages on such hosts, and measures their idle cost.
//
// Results accumulate in dist/bench, so an interrupted benchmark continues where it stopped.
package main
