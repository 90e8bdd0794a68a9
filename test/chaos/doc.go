// Command chaos injects random faults into a cluster of real processes while clients write, and then checks the
// guarantees. The same seed gives the same plan of faults.
//
// There are two kinds of clients. Ledger writers insert rows and record which server acknowledged each one, and when.
// They connect through the proxy, directly to the writable server, and to every server over sessions that are never
// abandoned. List clients append unique numbers to lists in transactions and read whole lists; their history is checked
// for consistency.
//
// If a fault cannot be injected, the run fails, because a run that tested nothing must not pass. The second of two
// simultaneous faults may find its target already down; it is counted as skipped.
//
// The faults named "stall" last until the cluster has reacted. Stalled disks and power cuts need loop devices. Except
// with -soak, they are left out on a machine without them, and the members' volumes are then in memory.
//
// The cluster has short timeouts, and a store on separate hosts, which survives the loss of two members. With -soak, it
// has the shipped layout and timeouts instead, and an administrator's operations run during the faults. See soak.go.
//
// The exit status is 0 if the run passes, 1 if it fails, and 2 if it could not start.
package main
