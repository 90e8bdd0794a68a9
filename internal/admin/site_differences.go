package admin

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/config"
)

// SiteDifferences lists why a standby cluster would not be the same cluster as its source after a promotion.
type SiteDifferences struct {
	source, site string
	lines        []string
	// patch holds the source's values by path. secrets names the settings whose values must not be printed.
	patch   map[string]any
	secrets []string
	// poolers is set if only one of the sites has poolers, and restart if a member has a pending restart.
	poolers, restart bool
}

// CompareSites compares the standby cluster site with its source. slot is a further replication slot that connects the
// two, or "". Settings that describe a site, such as its addresses, its size and its timing, are not compared.
func CompareSites(ctx context.Context, source, site Site, slot string) SiteDifferences {
	d := SiteDifferences{source: source.State.Scope, site: site.State.Scope, patch: map[string]any{}}
	d.compareSettings(source.State.Config.Raw, site.State.Config.Raw, slot)
	had, sourceErr := source.Client.opts.Checks.HasPoolers(ctx, source.Client, source.State)
	has, siteErr := site.Client.opts.Checks.HasPoolers(ctx, site.Client, site.State)
	switch {
	case sourceErr != nil:
		site.Client.Noticef("the poolers were not compared: the source: %s", sourceErr)
	case siteErr != nil:
		site.Client.Noticef("the poolers were not compared: the standby cluster: %s", siteErr)
	case had != has:
		d.poolers = true
		d.addLine("poolers", fmt.Sprint(had), fmt.Sprint(has))
	}
	for _, m := range site.State.Members {
		if m.PendingRestart && !site.State.Auxiliary(m) {
			d.restart = true
			names := strings.Join(slices.Sorted(maps.Keys(m.PendingReason)), ", ")
			d.lines = append(d.lines, strings.TrimSuffix("member "+m.Name+" has a pending restart: "+names, ": "))
		}
	}
	return d
}

// Lines describes the differences, one in each line, without secrets. It is empty if there is none.
func (d *SiteDifferences) Lines() []string { return d.lines }

// Err returns the refusal of the promotion, or nil if there is no difference. pghactl is the start of a command line
// that reaches the standby cluster, and override the flag that accepts the differences.
func (d *SiteDifferences) Err(pghactl, override string) error {
	if len(d.lines) == 0 {
		return nil
	}
	var hints []string
	if len(d.patch) > 0 {
		hints = append(hints, fmt.Sprintf("to copy the source's values, run: %s edit-config %s -s %s",
			pghactl, d.site, patchArguments(d.patch)))
	}
	if len(d.secrets) > 0 {
		hints = append(hints, fmt.Sprintf("copy %s from the source's pghactl show-config with: %s edit-config %s",
			strings.Join(d.secrets, ", "), pghactl, d.site))
	}
	if d.poolers {
		hints = append(hints, "set up the poolers on the site that lacks them; on hosts, run: pgha-agent init --pooler")
	}
	if d.restart {
		hints = append(hints, fmt.Sprintf("to apply pending changes, run: %s restart %s --rolling --pending",
			pghactl, d.site))
	}
	return errhint.With(fmt.Errorf("standby cluster %s differs from its source %s; nothing was changed:\n  %s",
		d.site, d.source, strings.Join(d.lines, "\n  ")),
		"%s\nto promote it as it is, add %s", strings.Join(hints, "\n"), override)
}

func (d *SiteDifferences) addLine(what, source, site string) {
	d.lines = append(d.lines, fmt.Sprintf("%s: %s on the source, %s on the standby cluster", what, source, site))
}

// add records a setting that differs. A nil value is not set.
func (d *SiteDifferences) add(path string, source, site any) {
	show := func(value any) string {
		switch value := value.(type) {
		case nil:
			return "not set"
		case string:
			return redact.Setting(path, value)
		default:
			return redact.Setting(path, formatValue(value))
		}
	}
	shown := show(source)
	d.addLine(path, shown, show(site))
	if source == nil || shown == source || shown == formatValue(source) {
		d.patch[path] = source
	} else {
		d.secrets = append(d.secrets, path)
	}
}

// compareSettings compares two dynamic configurations as the agents interpret them, so that notation does not count.
func (d *SiteDifferences) compareSettings(sourceRaw, siteRaw []byte, slot string) {
	// A rejected configuration has no values, and so differs from a valid one.
	source, _, _ := config.ParseDynamic(sourceRaw)
	site, _, _ := config.ParseDynamic(siteRaw)
	a, b := source.PostgreSQL, site.PostgreSQL
	d.compareParameters("postgresql.parameters.", a.Parameters, b.Parameters)
	for _, s := range []struct {
		path string
		same bool
	}{
		{"postgresql.parameters_primary", maps.Equal(a.ParametersPrimary, b.ParametersPrimary)},
		{"postgresql.parameters_replica", maps.Equal(a.ParametersReplica, b.ParametersReplica)},
		{"postgresql.pg_hba", sameRules(a.PgHBA, b.PgHBA)},
		{"postgresql.pg_hba_primary", sameRules(a.PgHBAPrimary, b.PgHBAPrimary)},
		{"postgresql.pg_hba_replica", sameRules(a.PgHBAReplica, b.PgHBAReplica)},
		{"postgresql.pg_ident", sameRules(a.PgIdent, b.PgIdent)},
		{"postgresql.pg_ident_primary", sameRules(a.PgIdentPrimary, b.PgIdentPrimary)},
		{"postgresql.pg_ident_replica", sameRules(a.PgIdentReplica, b.PgIdentReplica)},
		{"synchronous_mode", source.WrittenMode == site.WrittenMode},
		{"synchronous_node_count", source.SynchronousNodeCount == site.SynchronousNodeCount},
		// Unless it is set, it follows from the number of servers.
		{"synchronous_mode_strict", source.SynchronousModeStrict == site.SynchronousModeStrict ||
			storedAt(sourceRaw, "synchronous_mode_strict") == nil && storedAt(siteRaw, "synchronous_mode_strict") == nil},
		{"pgha.backup", reflect.DeepEqual(source.Backup, site.Backup)},
		{"pgha.keep_slots", source.KeepSlots == site.KeepSlots},
		{"pgha.proxy", source.Clients.Proxy == site.Clients.Proxy},
		{"pgha.tune", source.Tune == site.Tune},
	} {
		if !s.same {
			d.add(s.path, storedAt(sourceRaw, s.path), storedAt(siteRaw, s.path))
		}
	}
	own := []string{slot, d.source, d.site}
	for _, section := range []*config.StandbyCluster{source.StandbyCluster, site.StandbyCluster} {
		if section != nil {
			own = append(own, section.PrimarySlotName)
		}
	}
	d.compareSlots(source.Slots, site.Slots, own)
}

// storedAt returns the value at a dotted path of a dynamic configuration, or nil.
func storedAt(raw []byte, path string) any {
	var value any
	value, _ = ParseConfig(raw) // an invalid one has no values
	for key := range strings.SplitSeq(path, ".") {
		section, _ := value.(map[string]any)
		value = section[key]
	}
	return value
}

// sameRules ignores the spacing of the lines of pg_hba or pg_ident.
func sameRules(a, b []string) bool {
	return slices.EqualFunc(a, b, func(x, y string) bool { return slices.Equal(strings.Fields(x), strings.Fields(y)) })
}

func (d *SiteDifferences) compareParameters(prefix string, source, site map[string]string) {
	value := func(parameters map[string]string, name string) any {
		if text, set := parameters[name]; set {
			return text
		}
		return nil
	}
	switches := map[any]any{"true": "on", "false": "off"}
	names := slices.Concat(slices.Collect(maps.Keys(source)), slices.Collect(maps.Keys(site)))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		a, b := value(source, name), value(site, name)
		if same := a == b || a != nil && b != nil && (switches[a] == b || switches[b] == a); !same {
			d.add(prefix+name, a, b)
		}
	}
}

// compareSlots compares the permanent slots, except the physical ones in own, through which the sites replicate.
func (d *SiteDifferences) compareSlots(source, site []config.Slot, own []string) {
	find := func(slots []config.Slot, name string) any {
		i := slices.IndexFunc(slots, func(s config.Slot) bool { return s.Name == name })
		if i < 0 {
			return nil
		}
		definition := map[string]string{
			"type": "physical", "database": slots[i].Database, "plugin": slots[i].Plugin,
			"cluster_type": slots[i].ClusterType,
		}
		if slots[i].Plugin != "" {
			definition["type"] = "logical"
		}
		maps.DeleteFunc(definition, func(_, value string) bool { return value == "" })
		return definition
	}
	for _, s := range source {
		connects := s.Plugin == "" && slices.ContainsFunc(own, func(name string) bool {
			return name != "" && pgstate.SlotName(name) == s.Name
		})
		if a, b := find(source, s.Name), find(site, s.Name); !connects && !reflect.DeepEqual(a, b) {
			d.add("slots."+s.Name, a, b)
		}
	}
	for _, s := range site {
		// A former source still declares the physical slot of the other site, whose name is no longer recorded.
		if s.Plugin != "" && find(source, s.Name) == nil {
			d.add("slots."+s.Name, nil, find(site, s.Name))
		}
	}
}
