package agent

import (
	"strings"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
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
			WithRemedy("with the embedded etcd, stop pgha-etcd on all hosts with this problem, empty their "+
				"pgha.etcd.data_dir, and start it again; otherwise configure the new store. "+
				"See docs/how-to/disaster-recovery.md"))
	case last.Rule == "member.keep_lost_wal":
		out = append(out, problem.New(problem.ConfirmedWALDiverged, "%s", last.Reason).WithRemedy("%s", last.Change))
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
