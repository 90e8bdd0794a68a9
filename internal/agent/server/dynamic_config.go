package server

import (
	"encoding/json"
	"strings"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi"
)

// firstDynamic is what counts until the store has shown something that can be used: what counted last, or what this
// member would write for a new cluster, so that its first lease has the right time to live.
func firstDynamic(c *config.Config, kept json.RawMessage) config.Dynamic {
	if d, _, err := config.ParseDynamic(kept); err == nil && len(kept) > 0 {
		return d
	}
	if raw, err := c.InitialDynamic(); err == nil {
		if d, _, err := config.ParseDynamic(raw); err == nil {
			return d
		}
	}
	return config.DefaultDynamic()
}

// ForgetPause is for a store without a configuration: what was kept of an earlier one counts, but for a pause that nobody
// could see there, or end.
func (f *Facts) ForgetPause() {
	raw, changed, err := config.Patch(f.RawConfig, map[string]any{"pause": nil})
	if len(f.RawConfig) == 0 || err != nil || !changed {
		return
	}
	if d, _, err := config.ParseDynamic(raw); err == nil {
		f.RawConfig = raw
		f.SetConfig(f.Config, d)
	}
}

// ApplyDynamic reads the dynamic configuration; a version that cannot be used leaves the old one
// in force (row C-008).
func (f *Facts) ApplyDynamic(s dcs.Snapshot, tell *agentproblem.Tracker) bool {
	kv, ok := s.Get(dcs.KeyConfig)
	f.Known.ConfigUnread = false
	if !ok {
		tell.Record("configuration")
		return false
	}
	d, warnings, err := config.ParseDynamic(kv.Value)
	if err != nil {
		f.Known.ConfigUnread = f.Dynamic.StandbyCluster == nil && (len(f.RawConfig) == 0 || config.NamesStandbyCluster(kv.Value))
		tell.Log.Error("dynamic configuration rejected, the old one stays", zap.Error(err))
		tell.Record("configuration", problem.New(problem.DynamicConfigRejected,
			"the dynamic configuration in etcd was rejected, so the previous one remains in effect: %v", err).
			WithRemedy("correct it with pghactl edit-config"))
		return false
	}
	leader, _ := f.Known.Cluster.Member(f.Known.Cluster.Leader.Name) // who joined later does not know what the section had
	f.Known.ConfigUnread = d.StandbyUnclear && f.Dynamic.StandbyCluster == nil && leader.Role == restapi.RoleStandbyLeader
	if f.Known.ConfigUnread || d.StandbyUnclear && f.Dynamic.StandbyCluster != nil {
		tell.Record("configuration", problem.New(problem.DynamicConfigRejected,
			"standby_cluster in the dynamic configuration: %s", config.WhyUnclear).
			WithRemedy("correct it with pghactl edit-config"))
		return false
	}
	var standing []problem.Problem
	for _, w := range warnings {
		tell.Log.Warn("dynamic configuration", zap.String("warning", w.String()))
		if w.Refuse || w.Unknown {
			standing = append(standing, problem.New(problem.DynamicConfigInvalidKey, "dynamic configuration: %s", w).
				WithRemedy("correct it with pghactl edit-config"))
		}
	}
	tell.Record("configuration", standing...)
	for _, s := range unsupportedDynamic(d) {
		tell.Log.Warn("a setting has no effect in this version", zap.String("setting", s))
	}
	f.SetConfig(f.Config, d)
	for _, w := range f.Effective.Warnings {
		tell.Log.Warn("a setting does not have the value that was given", zap.String("warning", w.String()))
	}
	f.RawConfig = kv.Value
	return true
}

// unsupportedDynamic names what was asked for in the dynamic configuration and is not done, so that nobody relies on it unawares.
func unsupportedDynamic(d config.Dynamic) []string {
	var out []string
	for _, s := range d.Slots {
		if s.Plugin != "" && !strings.EqualFold(d.PostgreSQL.Parameters["wal_level"], "logical") {
			out = append(out, "slots: "+s.Name+": a logical slot needs wal_level: logical")
		}
	}
	if d.RetryTimeout != config.DefaultDynamic().RetryTimeout {
		out = append(out, "retry_timeout: a request to etcd is given up after two or three seconds whatever it says")
	}
	return out
}
