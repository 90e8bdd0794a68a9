package server

import (
	"encoding/json"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/restapi"
)

// firstDynamic returns the dynamic configuration to use until a valid one is read from the store: the cached one, or
// else bootstrap.dcs, so that the first lease has the right ttl.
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

// ForgetPause clears pause in the cached configuration when the store has none. An operator could neither see nor end
// that pause.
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

// ApplyDynamic applies the dynamic configuration from s and reports whether it did. An invalid one leaves the previous
// one in effect (row C-008).
func (f *Facts) ApplyDynamic(s dcs.Snapshot, tracker *journal.Tracker) bool {
	kv, ok := s.Get(dcs.KeyConfig)
	f.Known.ConfigUnread = false
	if !ok {
		tracker.Record("configuration")
		return false
	}
	d, warnings, err := config.ParseDynamic(kv.Value)
	if err != nil {
		f.Known.ConfigUnread = f.Dynamic.StandbyCluster == nil &&
			(len(f.RawConfig) == 0 || config.NamesStandbyCluster(kv.Value))
		tracker.Log.Error("rejected an invalid dynamic configuration; the previous one remains in effect; correct it "+
			"with pghactl edit-config", zap.Error(err))
		tracker.Record("configuration", problem.New(problem.DynamicConfigRejected,
			"the dynamic configuration in the consensus store was rejected, so the previous one remains in effect: %v",
			err).
			WithRemedy("correct it with pghactl edit-config"))
		return false
	}
	// a member that joined later has never seen the valid section
	leader, _ := f.Known.Cluster.Member(f.Known.Cluster.Leader.Name)
	f.Known.ConfigUnread = d.StandbyUnclear && f.Dynamic.StandbyCluster == nil &&
		leader.Role == restapi.RoleStandbyLeader
	if f.Known.ConfigUnread || d.StandbyUnclear && f.Dynamic.StandbyCluster != nil {
		tracker.Record("configuration", problem.New(problem.DynamicConfigRejected,
			"standby_cluster in the dynamic configuration: %s", config.WhyUnclear).
			WithRemedy("correct it with pghactl edit-config"))
		return false
	}
	var standing []problem.Problem
	for _, w := range warnings {
		tracker.Log.Warn(
			"dynamic configuration has an invalid or adjusted setting; review it with pghactl edit-config",
			zap.String("warning", w.Error()),
		)
		if w.Kind == config.Harmful || w.Kind == config.UnknownKey {
			standing = append(standing, problem.New(problem.DynamicConfigInvalidKey, "dynamic configuration: %s", w).
				WithRemedy("correct it with pghactl edit-config"))
		}
	}
	tracker.Record("configuration", standing...)
	for _, s := range unsupportedDynamic(d) {
		tracker.Log.Warn("a setting in the dynamic configuration has no effect", zap.String("setting", s))
	}
	f.SetConfig(f.Config, d)
	for _, w := range f.Effective.Warnings {
		tracker.Log.Warn("a configured PostgreSQL setting was ignored or adjusted", zap.String("warning", w.Error()))
	}
	f.RawConfig = kv.Value
	return true
}

// unsupportedDynamic returns the dynamic settings that have no effect, with the reasons.
func unsupportedDynamic(d config.Dynamic) []string {
	var out []string
	for _, s := range d.Slots {
		if s.Plugin != "" && !strings.EqualFold(d.PostgreSQL.Parameters["wal_level"], "logical") {
			out = append(out, "slots: "+s.Name+": a logical slot requires wal_level: logical before PostgreSQL 19")
		}
	}
	if d.RetryTimeout != config.DefaultDynamic().RetryTimeout {
		out = append(out, "retry_timeout: requests to the consensus store always time out after 2 to 3 seconds")
	}
	return out
}
