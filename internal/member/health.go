package member

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// StallTimeout is how long a server may fail to respond to observations and still pass health checks. A failed check
// makes the proxy end client sessions, but a slow checkpoint sync blocks only readers of the control file. It covers
// a storage stall of 15 s and the observations before and after it.
const StallTimeout = 20 * time.Second

// Responses records how the server responded to recent observations.
type Responses struct {
	// Responding is set if the last observation got a response. Otherwise SilentSince is the start of the first
	// observation that got none. RespondedBy is the postmaster that gave the last response.
	Responding  bool
	SilentSince election.Instant
	RespondedBy int
	// Accepts is set if the server still accepted connections at the last observation.
	Accepts        bool
	earlierCommits earlierCommits
}

// Responsive reports whether the server responds, even if with an error.
func (f *Facts) Responsive() bool {
	return f.Responding || f.Accepts && f.Local.Server == election.ServerRunning
}

// Serves reports whether the server with the given postmaster serves clients or is only briefly stalled.
func (f *Facts) Serves(postmaster int, now election.Instant) bool {
	if postmaster == 0 || f.RefusesSessions() {
		return false // in the first case it has exited since the last observation
	}
	switch f.Local.Server {
	case election.ServerRunning:
		return f.Responsive()
	case election.ServerUnresponsive:
		return f.Accepts && f.RespondedBy == postmaster && now-f.SilentSince < StallTimeout
	default:
		return false
	}
}

// noteResponse records whether the server responded. It reports whether to observe again soon, because a change without
// an event is expected.
func (f *Facts) noteResponse(s *Observation) (unsure bool) {
	l := &s.Local
	free := f.Known.Seen && !f.Managed() // before the store is read, it is unknown which standbys commits wait for
	f.Accepts = s.Response != nil || s.Ready == postgres.Accepting
	if f.Responding {
		f.SilentSince = l.At
	}
	f.Responding = s.Response != nil && !s.Refused
	if !f.Responding {
		if l.Server == election.ServerRunning && free {
			f.earlierCommits.settled = true
		}
		return false
	}
	f.RespondedBy = s.Postmaster
	if l.Role != pgstate.RolePrimary {
		return false
	}
	settled := f.earlierCommits.observe(s.Response, l, !free)
	inDoubt := !settled || s.Unsure || l.SyncSettling()
	return f.Managed() && inDoubt
}

// earlierCommits tracks whether the standbys have confirmed the commits from before a start or promotion. /primary
// fails until then: a restarted primary shows the rows of unconfirmed commits, and they must not be served as committed
// (section 5 of docs/concepts/safety.md).
type earlierCommits struct {
	life    postgres.Incarnation // the server run
	end     pgstate.LSN          // end of the WAL when the server was first observed as a primary
	settled bool                 // they are confirmed, or need no confirmation
}

// observe processes an observation of the local primary and reports whether the commits are settled.
func (e *earlierCommits) observe(o *postgres.Observation, l *election.Local, managed bool) bool {
	if e.life != o.Incarnation() {
		*e = earlierCommits{life: o.Incarnation(), end: max(o.FlushLSN, o.WriteLSN)}
	}
	set := l.Sync.Setting
	noWait := set.Wait == 0 && l.Sync.Known && !l.Sync.Foreign
	if !managed || noWait || set.Wait > 0 && confirmed(l.Walsenders, set, e.end) >= set.Wait {
		e.settled = true
	}
	return e.settled
}

// confirmed counts the streaming standbys in setting that have flushed the WAL up to lsn.
func confirmed(senders []election.Walsender, setting pgstate.SyncSetting, lsn pgstate.LSN) int {
	var seen []string
	for _, w := range senders {
		name := strings.ToLower(w.Name)
		named := slices.ContainsFunc(setting.Names, func(n string) bool { return strings.EqualFold(n, name) })
		reached := w.State == "streaming" && w.LSN >= lsn
		if named && reached && !slices.Contains(seen, name) {
			seen = append(seen, name)
		}
	}
	return len(seen)
}
