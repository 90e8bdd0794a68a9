package agent

import (
	"fmt"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/election"
)

// takesNoWrites says that the server of this leader runs, and that no client can write to it.
func (a *Agent) takesNoWrites(v *election.View) bool {
	known := a.Has("writes")
	st, _ := a.m.Fencer.State()
	a.facts.With(func(f *server.Facts) {
		known = known || f.Local.Server == election.ServerSilent && !f.Serves(st.Postmaster, f.Clock())
	})
	return known && v.Own.Held() && v.Local.Role == election.RolePrimary
}

// stalled says what has been going on for long without an end in sight: nothing here is cut off for that alone.
func (a *Agent) stalled() []string {
	var out []string
	job, p := a.view().Job, a.progress.View()
	endless := job.Kind != election.JobNone && job.Kind != election.JobPromote // which ends when its replay stands still
	if now := a.Now(); endless && now-max(job.Since, p.Moved) > agentproblem.StalledAfter {
		what := string(job.Kind)
		if job.Detail != "" {
			what += " (" + job.Detail + ")"
		}
		out = append(out, fmt.Sprintf("the %s has been running for %s, and has shown no progress for %s%s",
			what, agentproblem.Minutes(now-job.Since), agentproblem.Minutes(now-max(job.Since, p.Moved)), waitsFor(job.Kind)))
	}
	var since election.Instant
	a.facts.With(func(f *server.Facts) {
		if still := a.Now() - f.Restored.Since; f.RestoreSince != 0 && still > agentproblem.StalledAfter {
			out = append(out, fmt.Sprintf("restore_command has been running for %s, and nothing is replayed meanwhile: "+
				"it hangs, or the archive is slow", agentproblem.Minutes(still)))
		}
		if f.Local.Server == election.ServerStarting {
			since = f.Local.Since
		}
	})
	if since != 0 && a.Now()-since > agentproblem.StalledAfter {
		st, _ := a.m.Fencer.State()
		doing := "its log says why"
		if words := a.pg.Recovering(st.Postmaster); words != "" {
			doing = "it is " + words
		}
		out = append(out, fmt.Sprintf("PostgreSQL has been starting for %s: %s", agentproblem.Minutes(a.Now()-since), doing))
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
