// Package sys provides the operating system helpers that the fencer's client and daemon share: clocks, file locks,
// process identity, capabilities and the layout of the run directory.
package sys
