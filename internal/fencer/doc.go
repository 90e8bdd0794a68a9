// Package fencer is the agent's interface to the fencer process: the protocol, the client and the code that launches
// the process. The process itself is implemented in the daemon subpackage.
//
// Only the fencer starts, promotes, adopts and kills the postmaster. It kills a primary without further instruction
// when the deadline T, which the agent derives from the leader lease, has passed. It owns the postmaster (by pidfd),
// the token (arm number, lease ID, revision of the leader key, T) and the member's failsafe promise. It runs no SQL
// and does not connect to etcd.
//
// On a machine that is running, the fencer guarantees the following:
//
//   - A server that the fencer started or promoted is writable only while a token is armed and the clock is before T.
//     When T passes, every server process is killed, regardless of the state of the agent, the disk and the
//     consensus store (EventFenced, then EventDown).
//   - EventDown means that no server process can execute another instruction in user mode (docs/development/proofs.md,
//     hazard 7). The exit of the postmaster alone does not imply that.
//   - T is measured on CLOCK_BOOTTIME. If CLOCK_MONOTONIC_RAW has advanced further since the last renewal, it takes
//     precedence. T never moves backward and cannot be extended after it has passed.
//   - A request whose arm number is not the current one has no effect (ErrArmMismatch).
//   - A writable server without a token is killed within a bounded time (docs/development/proofs.md, hazard 14), unless the policy
//     is PolicyObserve (pause mode). Under that policy, an expired deadline ends the token (EventExpired) and kills
//     nothing.
//   - These guarantees survive a crash of the fencer. The backup fencer shares T through memory and kills the server
//     if the fencer cannot, and a new fencer restores the token from the state file.
//
// The fencer cannot kill anything while the whole machine is frozen. The standby freeze of the synchronous modes covers
// that case.
package fencer
