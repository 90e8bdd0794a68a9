package ui

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/config"
)

// The sources of a setting.
const (
	sourceCluster  = "cluster"
	sourceDeclared = "declared in the members' files"
	sourceDefault  = "default"
	sourceServer   = "not set by pgha"
)

type settingsView struct {
	Stale  *notice
	Query  string
	Saved  *notice
	Groups []settingGroup
}

type settingGroup struct {
	Title, Note string
	Rows        []setting
}

type setting struct {
	Name, Label, Value, Source string
	Editable, Restart          bool
	Pending                    string // the members that have not applied the value yet
}

func (h *Handler) getSettings(w http.ResponseWriter, r *http.Request) {
	f := h.currentFrame(w, r)
	if f == nil {
		return
	}
	// The frame may be a second old, and a setting that was just saved must be visible.
	snap, _ := h.opts.Snapshot()
	state := cluster.Decode(snap, h.opts.Scope)
	v := newSettingsView(settingsOf(state, h.opts.Config(), h.opts.PostgresMajor()), r.URL.Query().Get("q"))
	v.Stale = staleNotice(f)
	if name := r.URL.Query().Get("saved"); slices.Contains(editableSettings(), name) {
		v.Saved = &notice{Tone: toneOK, Text: "Saved " + strings.TrimPrefix(name, parametersPrefix) + "."}
		if needsRestart(name) {
			v.Saved.Hint = "it takes effect on each member when PostgreSQL restarts"
		}
	}
	h.render(w, http.StatusOK, "settings-page", h.newPage(r, "Settings", "Settings", v))
}

func newSettingsView(settings map[string]setting, query string) settingsView {
	groups := []settingGroup{
		{Title: "Failover and replication"},
		{Title: "PostgreSQL", Note: "Search to find parameters that are not set."},
		{
			Title: "Protected",
			Note:  "These can run commands, load code or hold secrets. Use pghactl to see and change them.",
		},
	}
	needle := strings.ReplaceAll(strings.ToLower(strings.TrimSpace(query)), " ", "_")
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		s, group := settings[name], 0
		switch {
		case needle == "" && s.Source == sourceServer, !strings.Contains(strings.ToLower(s.Label), needle):
			continue
		case !s.Editable:
			group = 2
		case s.Label != s.Name:
			group = 1
		}
		groups[group].Rows = append(groups[group].Rows, s)
	}
	return settingsView{
		Query:  query,
		Groups: slices.DeleteFunc(groups, func(g settingGroup) bool { return len(g.Rows) == 0 }),
	}
}

// settingsOf returns the settings that are in effect on this member, by full name. The values of settings that are not
// editable are omitted, because a command or an unknown key can contain a secret.
func settingsOf(state *cluster.State, local *config.Config, major int) map[string]setting {
	editable := editableSettings()
	settings := map[string]setting{}
	set := func(name, value, source string) {
		s := setting{Name: name, Label: strings.TrimPrefix(name, parametersPrefix), Source: source}
		s.Editable = slices.Contains(editable, name)
		if s.Editable {
			s.Value = value
			s.Restart = needsRestart(name)
			s.Pending = pendingOn(state, s.Label)
		}
		settings[name] = s
	}
	for _, name := range editable {
		set(name, "", sourceServer)
	}
	for name, value := range defaultsOf(state, major) {
		set(name, value, sourceDefault)
	}
	stored := storedSettings(state)
	for name, value := range stored {
		switch declared, ok := stored["pgha.declared."+name]; {
		case strings.HasPrefix(name, "pgha.declared."), name == "pause":
		case ok && declared == value:
			set(name, value, sourceDeclared)
		default:
			set(name, value, sourceCluster)
		}
	}
	for name, value := range localParameters(local) {
		set(parametersPrefix+name, value, "file of "+local.Name)
	}
	return settings
}

// localParameters returns the parameters in a member's file that override those of the cluster.
func localParameters(local *config.Config) map[string]string {
	parameters := maps.Clone(local.PostgreSQL.Parameters)
	for _, shared := range pgoptions.SharedSettings() {
		delete(parameters, shared.Name)
	}
	return parameters
}

// storedSettings returns the values in the dynamic configuration by full name.
func storedSettings(state *cluster.State) map[string]string {
	doc, _ := admin.ParseConfig(state.Config.Raw) // the overview reports an invalid document
	values := map[string]string{}
	var walk func(prefix string, section map[string]any)
	walk = func(prefix string, section map[string]any) {
		for key, value := range section {
			if inner, ok := value.(map[string]any); ok {
				walk(prefix+key+".", inner)
			} else {
				values[prefix+key] = formatValue(value)
			}
		}
	}
	walk("", doc)
	return values
}

// defaultsOf returns the values that the agents use for the editable settings that the cluster does not set.
func defaultsOf(state *cluster.State, major int) map[string]string {
	d, _, err := config.ParseDynamic(state.Config.Raw)
	if err != nil {
		d = config.DefaultDynamic()
	}
	defaults := d.Editable()
	for _, shared := range pgoptions.SharedSettings() {
		defaults[parametersPrefix+shared.Name] = shared.DefaultFor(major)
	}
	return defaults
}

// pendingOn returns the names of the members that need a restart for a parameter.
func pendingOn(state *cluster.State, parameter string) string {
	return cluster.JoinNames(slices.DeleteFunc(slices.Clone(state.Members), func(m cluster.Member) bool {
		_, pending := m.PendingReason[parameter]
		return !pending
	}))
}
