// Package document implements dcs.Store on a store that offers only one object with compare-and-swap, such as a
// Kubernetes Lease or a znode. The object holds a Document with all keys, revisions and leases of one cluster, and
// every change replaces it as a whole. Transactions are therefore atomic and ordered, as in etcd.
//
// Such a store cannot expire a lease. Each renewal increments a counter in the document. An agent that has observed the
// same counter for the lease's lifetime, on its own clock and while the store was available, ends the lease with a
// write that fails if the counter has changed. docs/concepts/safety.md has the safety argument.
//
// Client contains the protocol. It starts no goroutine and reads no clock of its own, so that the simulator can run it.
// Store adds the watch and the timers.
package document
