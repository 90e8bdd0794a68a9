package election

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// A package update replaces the files of a running server. Its new processes are forks of the old program, and may be
// unable to load the new libraries, such as that of the WAL receiver. Only a restart helps.
//
// A standby is restarted only when it cannot stream from an upstream that is alive. A restart ahead of that need, or
// while the upstream is down, could delay an election that needs its vote (docs/development/proofs.md, hazard 30).

// Libraries describes the libraries that new processes of the running server cannot load.
type Libraries struct {
	// Replaced is true if the server runs a program or library whose file has been replaced since its start. It is false
	// after a restart, so a library that no restart can repair causes no further one.
	Replaced bool
	// Receiver is PostgreSQL's error for the library of the WAL receiver, or "".
	Receiver string
	// InUse is its error for a library that a database, a replication slot or a subscription needs, or "".
	InUse string
}

// StreamFailure is a series of checks that found a standby waiting for WAL without streaming, while its upstream
// accepted a replication connection and had at least as much WAL. The cause is then probably on this host.
type StreamFailure struct {
	// Since and CheckedAt are the starts of the first and the last check. Both are zero if there is no such series.
	Since, CheckedAt Instant
	// Abandoned is a timeline that the standby knows and the upstream's history bypasses, or zero. PostgreSQL changes
	// its target only to a descendant, so a standby that had chosen this one requests it until it is restarted.
	// A timeline that has outlasted a restart is not reported again.
	Abandoned pgstate.Timeline
}

// DegradedLibrary is the code in Member.Degraded that publishes Libraries.InUse.
const DegradedLibrary = "library_unloadable"

const (
	// streamFailureAge is how long a check shows that the upstream is alive.
	streamFailureAge = 2 * time.Second
	// StreamFailureTimeout is how long a standby may fail to stream for an unknown cause before it is restarted. It
	// exceeds the default wal_sender_timeout, for which a lost connection can occupy the replication slot.
	StreamFailureTimeout = 90 * time.Second
)

// streamRestartReason returns why a running standby must be restarted in order to stream, or "".
func streamRestartReason(v *View) string {
	l, f := &v.Local, v.Local.StreamFailure
	failing := v.standby() && !l.Streaming && l.Upstream != "" && !v.Self.Tags.NoStream
	current := f.Since != 0 && f.Since >= l.StreamingLostAt && v.Now-f.CheckedAt < streamFailureAge
	mayRestart := !v.Policy.Pause && v.retryIn(JobRestart) == 0 && !cannotFollow(v.diverged())
	switch {
	case !failing || !current || !mayRestart:
		return ""
	case l.Libraries.Receiver != "" && l.Libraries.Replaced:
		return "its programs were replaced, and it cannot start a WAL receiver: " + l.Libraries.Receiver
	case l.Libraries.Receiver != "": // a restart cannot help
		return ""
	case f.Abandoned != 0:
		return fmt.Sprintf("it may be waiting for timeline %d, which is not in the history of %s", f.Abandoned, l.Upstream)
	case l.Restarted: // it has not caught up since its last start, so another one is unlikely to help
		return ""
	case f.CheckedAt-f.Since >= StreamFailureTimeout:
		return "it has not streamed for " + ago(f.CheckedAt-f.Since) + ", although " + l.Upstream +
			" accepts replication connections"
	}
	return ""
}

// mustRestartToStream reports whether a standby of a working leader must be restarted in order to stream.
func mustRestartToStream(v *View) bool {
	return v.runningFollower() && v.leaderServes() && !v.lost() && streamRestartReason(v) != ""
}

func restartToStream(v *View) Plan {
	return problem("restarting PostgreSQL: "+streamRestartReason(v), "", RestartServer{})
}

// mustRestartForLibraries reports whether this leader's server fails its clients until it is restarted.
func mustRestartForLibraries(v *View) bool {
	switchoverDue := v.switchoverRequested() && v.untilScheduled() <= 0
	mayRestart := !v.Policy.Pause && v.retryIn(JobRestart) == 0 && !switchoverDue
	inExpectedRole := v.primary() && !v.Policy.StandbyCluster
	return v.leads() && inExpectedRole && v.Local.Libraries.Replaced && v.Local.Libraries.InUse != "" && mayRestart
}

func restartForLibraries(v *View) Plan {
	return problem("restarting PostgreSQL: its programs were replaced, and new sessions cannot load a library that is "+
		"in use: "+v.Local.Libraries.InUse, "", RestartServer{})
}
