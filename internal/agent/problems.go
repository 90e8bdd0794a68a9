package agent

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// currentProblems returns all problems of this member, starting with the problem of the last plan, if any.
func (a *Agent) currentProblems(v *election.View, last election.Plan) []problem.Problem {
	var out []problem.Problem
	switch {
	case last.Rule == ruleFailsafe:
		out = append(out, problem.New(problem.FailsafeActive, "%s", last.Reason).
			WithRemedy("restore the consensus store; until then, do not stop or restart any member"))
	case last.Rule == election.RuleSuperseded && last.Problem:
		out = append(out, problem.New(problem.StoreSuperseded, "%s", last.Reason).
			WithRemedy(`run pgha-agent init on a member of the new cluster, and the command that it prints on this host, `+
				`with --join; see "If the lost hosts return" in /usr/share/doc/pgha/docs/how-to/disaster-recovery.md`))
	case last.Rule == "member.keep_lost_wal":
		out = append(out, problem.New(problem.ConfirmedWALDiverged, "%s", last.Reason).WithRemedy("%s", last.Change))
	case last.Rule == "member.not_streaming" && a.replayDelayed():
	case last.Problem:
		out = append(out, problem.New(problem.DecisionBlocked, "%s", last.Reason).
			WithRemedy("run pghactl why to see what would change this decision"))
	}
	if cause := v.Result(election.JobBootstrap).Err; cause != "" && v.Job.Kind == election.JobBootstrap {
		out = append(out, problem.New(problem.BootstrapFailed, "retrying the bootstrap; last error: %s", cause).
			WithRemedy("fix that cause; the agent keeps retrying"))
	}
	out = append(out, a.server.CloneSpaceProblems()...)
	out = append(out, a.server.FencerProblems()...)
	out = append(out, a.stalled()...)
	starved := false
	a.facts.With(func(f *server.Facts) {
		if f.StoreErr() != "" {
			out = append(out, problem.New(problem.EtcdUnreachable,
				"could not reach the consensus store: %s", f.StoreErr()).
				WithRemedy("check the store's health and this host's connection to it"))
		}
		out = append(out, hiddenProblems(f.Effective.Hidden)...)
		standby := f.Responding && f.Local.Role == pgstate.RoleStandby
		starved = standby && dcs.DecodeTags(f.Config.Tags).NoStream && f.Observation.RestoreCommand == ""
	})
	var noSource []problem.Problem
	if starved {
		noSource = append(noSource, problem.New(problem.NoWALSource,
			"this standby receives no WAL: tags.nostream is set, and no restore_command is set").
			WithRemedy("set postgresql.recovery_conf.restore_command, or remove the tag"))
	}
	a.SetProblems("WAL source", noSource...)
	return append(out, a.Problems()...)
}

// replayDelayed reports whether this member neither leads nor confirms commits, and streams again after its replay.
// ReplayDelayed then describes its state, and no operator has to act.
func (a *Agent) replayDelayed() bool {
	var tags election.Tags
	a.facts.With(func(f *server.Facts) { tags = f.Self.Tags })
	return tags.Auxiliary() &&
		slices.ContainsFunc(a.Problems(), func(p problem.Problem) bool { return p.Code == problem.ReplayDelayed })
}

// ReportRestartRequired reports the reloaded settings that take effect only after an agent restart. An empty list
// clears the problem.
func (a *Agent) ReportRestartRequired(settings []string) {
	if len(settings) == 0 {
		a.SetProblems("reload")
		return
	}
	a.SetProblems("reload", problem.New(problem.AgentRestartRequired,
		"changes in the configuration file take effect only when the agent is restarted: %s",
		strings.Join(settings, ", ")).
		WithRemedy("restart the agent; PostgreSQL keeps running"))
}

// ReportReload reports that a section of the reloaded file could not be applied. A nil err clears the problem.
func (a *Agent) ReportReload(section string, err error) {
	if err == nil {
		a.SetProblems("reload " + section)
		return
	}
	a.SetProblems("reload "+section, problem.New(problem.ConfigFileInvalid,
		"%s: could not apply all changes from the configuration file: %v", section, err).
		WithRemedy("correct the file and run pghactl reload"))
}

// ReportRESTReload records the result of reloading the restapi section. If err is not nil, the old address remains
// published, so that the member key never contains an address on which the API does not listen.
func (a *Agent) ReportRESTReload(now config.RestAPI, err error) {
	if err != nil {
		a.SetProblems("restapi", problem.New(problem.ConfigFileInvalid,
			"restapi: could not apply the changes from the configuration file, so the API keeps its old settings: %v",
			err).
			WithRemedy("correct the file, or restart the agent; PostgreSQL keeps running"))
		return
	}
	a.facts.With(func(f *server.Facts) {
		c := *f.Config
		c.RestAPI = now
		f.SetConfig(&c, f.Dynamic)
		f.InvalidateMemberKey()
	})
	a.SetProblems("restapi")
	a.wake()
}

// hiddenProblems reports the cluster settings that this member's configuration hides.
func hiddenProblems(hidden []config.HiddenSetting) (problems []problem.Problem) {
	for _, h := range hidden {
		p := problem.New(problem.SettingOverridden, "%s", h).WithRemedy("%s", h.Remedy)
		if !h.Access {
			p.Severity = problem.Info // a smaller host may need its own value
		}
		problems = append(problems, p)
	}
	return problems
}

// Hidden returns the settings that the dynamic configuration doc changes, and that this member's configuration or
// ALTER SYSTEM would hide.
func (a *Agent) Hidden(doc []byte) (found []api.HiddenSetting) {
	var before []byte
	a.facts.With(func(f *server.Facts) { before = f.RawConfig })
	for _, h := range config.NewlyHidden(a.Settings().Config, before, doc) {
		found = append(found, api.HiddenSetting{Path: h.Path, By: h.By, Remedy: h.Remedy})
	}
	altered := a.pg.Config.AlteredParameters()
	for _, p := range config.ChangedParameters(before, doc) {
		if value, set := altered[p.Name]; set && value != p.Value {
			found = append(found, api.HiddenSetting{
				Path: p.Path, By: "ALTER SYSTEM",
				Remedy: fmt.Sprintf("on that member, run ALTER SYSTEM RESET %s; SELECT pg_reload_conf()", p.Name),
			})
		}
	}
	return found
}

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

// minClockStep is the smallest wall clock step that is reported.
const minClockStep = 2 * time.Second

// wallClock detects steps of the system clock. Leases do not depend on that clock, but schedules and log timestamps do.
type wallClock struct {
	offset time.Duration // wall clock minus lease clock
	known  bool
}

// observe returns the size of the clock step since the previous call, or 0 if there was none.
func (w *wallClock) observe(now election.Instant, wall time.Time) time.Duration {
	offset := time.Duration(wall.UnixNano()) - now
	step := offset - w.offset
	if w.known && step.Abs() < minClockStep {
		// Track the offset so that gradual slewing does not accumulate into a step.
		w.offset = offset
		return 0
	}
	first := !w.known
	w.offset, w.known = offset, true
	if first {
		return 0
	}
	return step
}

// detectClockStep reports a step of the system clock. It runs with every decision.
func (a *Agent) detectClockStep() {
	before := a.Now()
	wall := time.Now()
	now := a.Now()
	if now-before > minClockStep/4 {
		return // the process stalled between the readings, so they are not comparable
	}
	step := a.wall.observe(now, wall)
	if step == 0 {
		return
	}
	direction := "forward"
	if step < 0 {
		direction = "back"
	}
	a.ReportEvent("clock.set", problem.New(problem.ClockUnsynchronized,
		"the system clock was set %s by %s; leases are not affected, but schedules and log timestamps are",
		direction, step.Abs().Round(time.Second)).
		WithRemedy("check this host's time synchronization").WithField("step_seconds", step.Seconds()))
}
