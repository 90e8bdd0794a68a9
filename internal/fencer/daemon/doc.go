// Package daemon implements the fencer process. The documentation of package fencer lists its guarantees.
//
// The guarantee that PostgreSQL is killed at the deadline depends on five files. Audit them first, and review every
// change to them as a change to the safety argument:
//
//   - watch.go: the deadline thread
//   - shared.go: the deadline, in memory shared with the backup fencer
//   - kill.go: the kill procedure, and the proof that no server process can run
//   - scan.go: the search for the server's processes
//   - procfs.go: allocation-free access to /proc
//
// They use clock.go and proc.go of ../internal/sys. handlers.go decides which requests may set the deadline, and
// backup.go enforces it if the fencer dies. The remaining files are a supervisor for the postmaster, a PID 1 for
// containers, a watchdog driver and the control of the network fence.
//
// Run takes over the whole process (scheduling priority, garbage collector, child reaping). Call it only in a process
// that does nothing else.
package daemon
