package agent

import (
	"strings"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
)

// currentProblems returns all problems of this member. That of the last plan comes first.
func (a *Agent) currentProblems(last election.Plan) []problem.Problem {
	var out []problem.Problem
	if last.Trouble {
		out = append(out, problem.New(problem.DecisionBlocked, "%s", last.Reason).
			WithRemedy("run pghactl why to see what would change this decision"))
	}
	out = append(out, a.server.CloneSpaceProblems()...)
	out = append(out, server.FencerProblems(a.m.Fencer.State())...)
	out = append(out, a.stalled()...)
	starved := false
	a.facts.With(func(f *server.Facts) {
		if f.StoreErr != "" {
			out = append(out, problem.New(problem.EtcdUnreachable, "could not reach etcd: %s", f.StoreErr).
				WithRemedy("check etcd's health and this host's connection to it"))
		}
		standby := f.Answering && f.Local.Role == election.RoleStandby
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

// NoteEtcd replaces the problems of individual etcd servers.
func (a *Agent) NoteEtcd(problems []problem.Problem) { a.SetProblems("etcd", problems...) }

// NoteRestart takes up which settings of the file, as it was read again, wait for a restart of the agent.
func (a *Agent) NoteRestart(settings []string) {
	if len(settings) == 0 {
		a.SetProblems("reload")
		return
	}
	a.SetProblems("reload", problem.New(problem.AgentRestartRequired,
		"changes in the configuration file take effect only when the agent is restarted: %s", strings.Join(settings, ", ")).
		WithRemedy("restart the agent; PostgreSQL keeps running"))
}

// NoteReloaded takes up why a section of the file, as it was read again, could not be taken over; nil: it was.
func (a *Agent) NoteReloaded(section string, err error) {
	if err == nil {
		a.SetProblems("reload " + section)
		return
	}
	a.SetProblems("reload "+section, problem.New(problem.ConfigReloadFailed,
		"%s: could not apply all changes from the configuration file: %v", section, err).
		WithRemedy("correct the file and run pghactl reload"))
}

// NoteRest takes up where the REST API answers after the file was read again, or why it goes on answering where it did: nobody is told
// an address at which nobody answers.
func (a *Agent) NoteRest(now config.RestAPI, err error) {
	if err != nil {
		a.SetProblems("restapi", problem.New(problem.ConfigReloadFailed,
			"restapi: could not apply the changes from the configuration file, so the API keeps its old settings: %v", err).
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
	a.poke()
}
