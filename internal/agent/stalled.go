package agent

import (
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// writesUnavailable reports whether this member is the leader and its running primary cannot accept writes.
func (a *Agent) writesUnavailable(v *election.View) bool {
	known := a.Has(server.SourceWrites) || v.Local.Sessions.State != election.SessionsAccepted ||
		election.ReportsStall(v)
	st, _ := a.m.Fencer.State()
	a.facts.With(func(f *server.Facts) {
		known = known || f.Local.Server == election.ServerUnresponsive && !f.Serves(st.Postmaster, f.Clock())
	})
	return known && v.LeaderLease.Held() && v.Local.Role == pgstate.RolePrimary
}

// JobProgress returns the time at which the current or last job made progress, or zero.
func (a *Agent) JobProgress() election.Instant { return a.progress.View().Moved }

// stalled returns a problem for each activity that has shown no progress for a long time. It does not cancel any of
// them.
func (a *Agent) stalled() []problem.Problem {
	var out []problem.Problem
	job, p := a.view().Job, a.progress.View()
	// a promotion times out when its replay stalls
	unbounded := job.Kind != election.JobNone && job.Kind != election.JobPromote
	if now := a.Now(); unbounded && now-max(job.Since, p.Moved) > journal.StalledAfter {
		description, idle := string(job.Kind), now-max(job.Since, p.Moved)
		if job.Detail != "" {
			description += " (" + job.Detail + ")"
		}
		out = append(out, problem.New(problem.JobStalled,
			"the %s has been running for %s, and has shown no progress for %s",
			description, journal.Minutes(now-job.Since), journal.Minutes(idle)).
			WithRemedy("%s", stalledRemedy(job.Kind)).
			WithField("running_seconds", (now-job.Since).Seconds()).WithField("stalled_seconds", idle.Seconds()))
	}
	var since election.Instant
	a.facts.With(func(f *server.Facts) {
		if elapsed := a.Now() - f.Restored.Since; f.RestoreSince != 0 && elapsed > journal.StalledAfter {
			out = append(out, problem.New(problem.RestoreCommandSlow,
				"restore_command has been running for %s, and no WAL is replayed meanwhile", journal.Minutes(elapsed)).
				WithRemedy("check whether the command hangs or the archive is slow").WithField("stalled_seconds",
				elapsed.Seconds()))
		}
		if f.Local.Server == election.ServerStarting {
			since = f.Local.Since
		}
	})
	if since != 0 && a.Now()-since > journal.StalledAfter {
		st, _ := a.m.Fencer.State()
		doing := ""
		if activity := a.pg.Processes.RecoveryActivity(st.Postmaster); activity != "" {
			doing = "; it is " + activity
			if c, err := a.pg.Data.Control(); err == nil && c.WALSegmentSize > 0 {
				doing += a.replayProgress(activity, c, since, a.Now())
			}
		}
		out = append(out, problem.New(problem.StartupSlow,
			"PostgreSQL has been starting for %s%s", journal.Minutes(a.Now()-since), doing).
			WithField("running_seconds", (a.Now()-since).Seconds()))
	}
	return out
}

// replaySample is the position of WAL replay at one time.
type replaySample struct {
	at       election.Instant
	position pgstate.LSN
}

// replayProgress returns a suffix for the activity of a server that has been starting since the given time, or "".
func (a *Agent) replayProgress(activity string, c wal.ControlData, since, now election.Instant) string {
	size := pgstate.LSN(c.WALSegmentSize)
	_, segment, ok := wal.ParseFileName(strings.TrimPrefix(activity, "recovering "), size)
	position := max(segment*size, c.Redo)
	if ok && c.MinRecoveryEnd == 0 { // the end of crash recovery is recorded nowhere
		return fmt.Sprintf(", with %s of WAL replayed", humanize.IBytes(uint64(position-c.Redo)))
	}
	if !ok || position >= c.MinRecoveryEnd {
		return ""
	}
	left := c.MinRecoveryEnd - position
	text := fmt.Sprintf(", with %s of WAL left", humanize.IBytes(uint64(left)))
	// Restartpoints advance Redo, so the rate needs a sample.
	if first := a.firstReplay.Load(); first == nil || first.at < since {
		a.firstReplay.Store(&replaySample{now, position})
	} else if position > first.position {
		remaining := time.Duration(float64(now-first.at) * float64(left) / float64(position-first.position))
		text += fmt.Sprintf(" (about %s)", remaining.Round(time.Second))
	}
	return text
}

// stalledRemedy returns the remedy for a stalled job, based on the usual cause for its kind.
func stalledRemedy(kind election.JobKind) string {
	switch kind {
	case election.JobClone:
		return "wait for the checkpoint on the source; if that is done, check the network and the disks"
	case election.JobRewind:
		return "wait for crash recovery, and for pg_rewind to read the WAL since the timelines diverged"
	case election.JobBootstrap:
		return "check initdb and bootstrap.post_bootstrap"
	default:
		return "check the agent's log"
	}
}
