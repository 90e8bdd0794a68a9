// Package migrate converts the data that earlier releases have stored to the current formats, so that no other package
// has to know an old format. Format 1 is that of the release candidate e15594b0. It has no number, and is
// recognized by its shape.
//
// Every migration is idempotent, and can be interrupted at any point. Members of the earlier release may still write
// the old format during a rolling upgrade, so a migration of the consensus store is a transaction that fails if the old
// key has changed, and it is repeated whenever the key appears again. No migration runs in the decision loop.
package migrate
