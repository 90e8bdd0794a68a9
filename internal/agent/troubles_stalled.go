package agent

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/election"
)

const (
	// stalledAfter is how long something may take before `list` says that it does.
	stalledAfter = election.Minute
)

// standstill is since when replay has not moved.
type standstill struct {
	at    election.LSN
	since election.Instant
}

// takesNoWrites says that the server of this leader runs, and that no client can write to it.
func (a *Agent) takesNoWrites(v *election.View) bool {
	known := a.has("writes")
	st, _ := a.m.Fencer.State()
	a.facts.with(func(f *facts) {
		known = known || f.Local.Server == election.ServerSilent && !f.Serves(st.Postmaster, f.now())
	})
	return known && v.Own.Held() && v.Local.Role == election.RolePrimary
}

// stalled says what has been going on for long without an end in sight: nothing here is cut off for that alone.
func (a *Agent) stalled() []string {
	var out []string
	job, p := a.view().Job, a.progress.view()
	endless := job.Kind != election.JobNone && job.Kind != election.JobPromote // which ends when its replay stands still
	if now := a.Now(); endless && now-max(job.Since, p.moved) > stalledAfter {
		what := string(job.Kind)
		if job.Detail != "" {
			what += " (" + job.Detail + ")"
		}
		out = append(out, fmt.Sprintf("the %s has been running for %s, and has shown no progress for %s%s",
			what, minutes(now-job.Since), minutes(now-max(job.Since, p.moved)), waitsFor(job.Kind)))
	}
	var since election.Instant
	a.facts.with(func(f *facts) {
		if still := a.Now() - f.restored.since; f.restoreSince != 0 && still > stalledAfter {
			out = append(out, fmt.Sprintf("restore_command has been running for %s, and nothing is replayed meanwhile: "+
				"it hangs, or the archive is slow", minutes(still)))
		}
		if f.Local.Server == election.ServerStarting {
			since = f.Local.Since
		}
	})
	if since != 0 && a.Now()-since > stalledAfter {
		st, _ := a.m.Fencer.State()
		doing := "its log says why"
		if words := a.pg.Recovering(st.Postmaster); words != "" {
			doing = "it is " + words
		}
		out = append(out, fmt.Sprintf("PostgreSQL has been starting for %s: %s", minutes(a.Now()-since), doing))
	}
	return out
}

// waitsFor names what such a job usually waits for.
func waitsFor(kind election.JobKind) string {
	switch kind {
	case election.JobClone:
		return ": the source writes a checkpoint first; after that it is the network or a disk"
	case election.JobRewind:
		return ": a server that crashed recovers first, then the WAL since the fork is read"
	case election.JobBootstrap:
		return ": it waits for initdb or bootstrap.post_bootstrap"
	default:
		return ""
	}
}

func minutes(d time.Duration) string { return fmt.Sprintf("%d min", int(d/election.Minute)) }
