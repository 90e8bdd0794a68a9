// Command demo shows a failover on the local machine in about a minute. It starts three nodes, writes 100 rows a second
// through HAProxy, kills the primary's node, and reports what the client observed.
//
// The exit status is 0 only if writes resumed, no acknowledged row was lost, no two servers accepted writes at once,
// and the failed node rejoined.
package main
