package agent

import (
	"fmt"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/restapi"
)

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
func (a *Agent) Hidden(doc []byte) (found []restapi.HiddenSetting) {
	var before []byte
	a.facts.With(func(f *server.Facts) { before = f.RawConfig })
	for _, h := range config.NewlyHidden(a.Settings().Config, before, doc) {
		found = append(found, restapi.HiddenSetting{Path: h.Path, By: h.By, Remedy: h.Remedy})
	}
	altered := a.pg.Config.AlteredParameters()
	for _, p := range config.ChangedParameters(before, doc) {
		if value, set := altered[p.Name]; set && value != p.Value {
			found = append(found, restapi.HiddenSetting{
				Path: p.Path, By: "ALTER SYSTEM",
				Remedy: fmt.Sprintf("on that member, run ALTER SYSTEM RESET %s; SELECT pg_reload_conf()", p.Name),
			})
		}
	}
	return found
}
