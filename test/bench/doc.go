// Command bench measures how long clients cannot write for each kind of fault, and the resource usage of an idle agent.
// With -patroni it measures the outages of Patroni under the same conditions.
//
// An outage is the longest gap between two acknowledged writes around the fault. Two clients each write 100 rows a
// second and retry after a failure: one through HAProxy with the shipped health checks, and one with a connection
// string that lists every member. On a machine with two cores an undisturbed writer sees gaps of up to 150 ms, so the
// fault "none" measures that baseline.
package main
