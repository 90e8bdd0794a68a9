// Package netfence implements the network fence. It makes the kernel's packet filter block a server's TCP port at a
// time set in advance, even if no process is left to do so.
//
// The fence is a dedicated nftables table. It accepts outgoing packets from the port while an element with a timeout
// exists in a set. After the kernel has expired the element, everything the server sends is dropped and the sending
// socket is reset, so no data is retransmitted when the fence is removed. Sockets of other users than the one that
// installed the fence are not affected.
//
// The package uses netlink directly and starts no external program (decision 10). A renewal takes two system calls and
// some tens of microseconds.
package netfence
