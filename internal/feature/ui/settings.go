package ui

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
)

// The sources of a setting.
const (
	sourceCluster  = "cluster"
	sourceDeclared = "declared in the members' files"
	sourceDefault  = "default"
	sourceServer   = "PostgreSQL's default"
	sourceUnknown  = "unknown: PostgreSQL has not responded"
)

type settingsView struct {
	Query  string
	Groups []settingGroup
}

// settingsPage is the part of the page that does not update.
type settingsPage struct {
	Query string
	Saved *notice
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
	query := r.URL.Query()
	data := settingsPage{Query: query.Get("q")}
	s, signedIn := h.session(r)
	snap, _ := h.opts.Snapshot()
	name := query.Get("saved")
	if signedIn && query.Get("receipt") == h.receipt(s, name, storedSettings(cluster.Decode(snap, h.opts.Scope))[name]) {
		data.Saved = &notice{Tone: toneOK, Text: "Saved " + strings.TrimPrefix(name, parametersPrefix) + "."}
		if needsRestart(name) {
			data.Saved.Hint = "it takes effect when PostgreSQL restarts; the page Actions has the rolling restart"
		}
	}
	h.renderLive(w, r, "settings", data)
}

// receipt proves that a session has saved a value, so that no link can claim it.
func (h *Handler) receipt(s session, name, value string) string {
	return h.sign("saved", fmt.Sprintf("%s %q %q", s.id, name, value))[:idLength]
}

func (h *Handler) settingsData(ctx context.Context, f *frame, r reader) any {
	state := f.View.Source
	return newSettingsView(h.settingsOf(state, h.serverParameters(ctx, state)), r.subject)
}

func newSettingsView(settings map[string]setting, query string) settingsView {
	groups := []settingGroup{
		{Title: "Failover and replication"},
		{Title: "PostgreSQL", Note: "Search to find the parameters that have PostgreSQL's default."},
		{
			Title: "Protected",
			Note:  "These can run commands, load code or hold secrets. Use pghactl to see and change them.",
		},
	}
	needle := strings.ReplaceAll(strings.ToLower(strings.TrimSpace(query)), " ", "_")
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		s, group := settings[name], 0
		switch {
		case needle == "" && (s.Source == sourceServer || s.Source == sourceUnknown),
			!strings.Contains(strings.ToLower(s.Label), needle):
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
func (h *Handler) settingsOf(state *cluster.State, server serverParameters) map[string]setting {
	local, major := h.opts.Config(), h.opts.PostgresMajor()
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
		set(name, "", sourceUnknown)
	}
	for name, p := range server {
		if _, listed := settings[parametersPrefix+name]; listed || p.Origin == postgres.FromTuning {
			set(parametersPrefix+name, withUnit(p.Value, p.Unit), sourceOf(p, local.Name))
		}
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
	for name, p := range server {
		// The shared settings are on the command line, which takes precedence.
		shared := slices.ContainsFunc(pgoptions.SharedSettings(), func(s pgoptions.Shared) bool { return s.Name == name })
		if p.Origin == postgres.FromAlterSystem && !shared {
			set(parametersPrefix+name, withUnit(p.Value, p.Unit), sourceOf(p, local.Name))
		}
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

// checkTimeout is below the REST API's timeout for writing a response.
const checkTimeout = 8 * time.Second

// settingForm is the page on which a setting is edited, and then reviewed.
type settingForm struct {
	setting
	Input   string
	Invalid bool // Input was rejected
	Error   *notice
	Review  *review

	unit string // of a bare number
}

// review is a validated change that has not been saved.
type review struct {
	Before, After string // empty if the cluster does not set the value
	Revision      int64  // of the configuration that the change is based on
	Objections    []notice
	Command       string

	doc map[string]any
}

// loadSetting returns the form for the setting of a request. If that fails, it responds and returns a nil state.
func (h *Handler) loadSetting(w http.ResponseWriter, r *http.Request, s session) (settingForm, *cluster.State) {
	name := r.PathValue("name")
	if !slices.Contains(editableSettings(), name) {
		h.recordRefusal(r, "protected setting")
		h.fail(w, r, http.StatusForbidden, "This setting is protected",
			"The UI changes only settings that cannot run commands or load code. To change "+name+
				", use pghactl edit-config.")
		return settingForm{}, nil
	}
	state, ok := h.load(w, r, s)
	if !ok {
		return settingForm{}, nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), feedTimeout)
	defer cancel()
	server := h.serverParameters(ctx, state)
	form := settingForm{setting: h.settingsOf(state, server)[name], Input: storedSettings(state)[name]}
	form.unit = server[form.Label].Unit
	return form, state
}

func (h *Handler) getSetting(w http.ResponseWriter, r *http.Request, s session) {
	if form, state := h.loadSetting(w, r, s); state != nil {
		h.renderForm(w, http.StatusOK, "setting-page", "", h.newPage(r, "Settings", form.Label, form))
	}
}

// postSetting shows the review of a change. It saves the change if the form names the revision that was reviewed, and
// that is still the current one.
func (h *Handler) postSetting(w http.ResponseWriter, r *http.Request, s session) {
	form, state := h.loadSetting(w, r, s)
	if state == nil {
		return
	}
	ctx, cancel := context.WithTimeout(s.attribute(r.Context(), r), checkTimeout)
	defer cancel()
	form.Input = strings.TrimSpace(r.PostFormValue("value"))
	code, reviewed := http.StatusOK, r.PostFormValue("revision")
	if reviewed != "" && form.Input == storedSettings(state)[form.Name] { // as after a double click
		h.redirectToSaved(w, r, s, form)
		return
	}
	var err error
	form.Review, err = h.reviewSetting(ctx, state, form)
	switch {
	case err != nil:
		code, form.Invalid = http.StatusUnprocessableEntity, true
	case reviewed == "":
	case reviewed != strconv.FormatInt(form.Review.Revision, 10):
		code = http.StatusConflict
		err = errhint.With(errors.New("another client changed the configuration in the meantime; nothing was written"),
			"review the change again")
	default:
		log := h.opts.Log.With(zap.String("command", form.Review.Command), zap.String("user", s.User),
			zap.String("remote", r.RemoteAddr))
		if err = h.admin.ReplaceConfig(ctx, state, form.Review.doc); err == nil {
			log.Info("web UI action succeeded")
			h.waitForConfig(ctx, state.Config.ModRevision)
			h.redirectToSaved(w, r, s, form)
			return
		}
		log.Warn("web UI action failed", zap.Error(err))
		code, form.Review = http.StatusConflict, nil
	}
	if err != nil {
		form.Error = errorNotice(err)
	}
	h.renderForm(w, code, "setting-page", "", h.newPage(r, "Settings", form.Label, form))
}

func (h *Handler) redirectToSaved(w http.ResponseWriter, r *http.Request, s session, form settingForm) {
	query := url.Values{"q": {form.Label}, "saved": {form.Name}, "receipt": {h.receipt(s, form.Name, form.Input)}}
	http.Redirect(w, r, Path+"/settings?"+query.Encode(), http.StatusSeeOther)
}

// waitForConfig waits briefly until the pages show a configuration that is newer than the given revision.
func (h *Handler) waitForConfig(ctx context.Context, replaced int64) {
	defer h.monitor.watch()()
	ctx, cancel := context.WithTimeout(ctx, feedTimeout)
	defer cancel()
	f, err := h.monitor.next(ctx, nil)
	for err == nil && f.View.Source.Config.ModRevision <= replaced {
		f, err = h.monitor.next(ctx, f)
	}
}

// reviewSetting validates the input of form as pghactl edit-config does. An empty input removes the setting.
func (h *Handler) reviewSetting(ctx context.Context, state *cluster.State, form settingForm) (*review, error) {
	value, err := parseValue(form.Label, form.Input)
	if err != nil {
		return nil, err
	}
	change := &review{
		Before: storedSettings(state)[form.Name], After: form.Input, Revision: state.Config.ModRevision,
		Command: commandLine("edit-config", state.Scope, "--set", form.Name+"="+cmp.Or(form.Input, "null")),
	}
	if change.Before == change.After {
		return nil, errhint.With(fmt.Errorf("%s: the value is unchanged", form.Label), "enter another value")
	}
	if change.doc, err = admin.ParseConfig(state.Config.Raw); err != nil {
		return nil, errhint.With(err, "replace it with pghactl edit-config %s --replace FILE", state.Scope)
	}
	for _, key := range slices.Backward(strings.Split(form.Name, ".")) {
		value = map[string]any{key: value}
	}
	patch, _ := value.(map[string]any)
	config.MergePatch(change.doc, patch)
	warnings, err := h.admin.CheckConfig(ctx, state, change.doc, true)
	if err != nil {
		return nil, err
	}
	for _, w := range warnings {
		change.Objections = append(change.Objections, notice{toneWarning, w.Summary, w.Remedy})
	}
	next, _ := json.Marshal(change.doc) // CheckConfig has encoded it too
	change.Objections = slices.Concat(change.Objections, durabilityChange(state.Config.Raw, next),
		reviewValue(form.Label, form.Input, form.unit, h.opts.Name, h.opts.Memory()))
	if form.Restart {
		change.Objections = append(change.Objections, notice{
			Tone: toneInfo,
			Text: "Takes effect when PostgreSQL restarts.",
		})
	}
	if form.Source == sourceDeclared {
		change.Objections = append(change.Objections, notice{
			Tone: toneWarning,
			Text: "The next change of pgha.declared restores the declared value.",
		})
	}
	if _, overridden := localParameters(h.opts.Config())[form.Label]; overridden {
		change.Objections = append(change.Objections, notice{
			Tone: toneWarning,
			Text: "The file of " + h.opts.Name + " overrides this value.",
		})
	}
	return change, nil
}

var (
	numberInput = lazy.Regexp(`^-?(0|[1-9]\d{0,17})(\.\d{1,9})?$`)
	wordInput   = lazy.Regexp(`^[\w.-]{1,32}( [A-Za-z]{1,3})?$`)
)

// parseValue converts the input of a form to a JSON value, or to nil if it is empty. Every editable setting is a
// number, a word, or a number with a unit, so quotes and line breaks never reach a configuration file.
func parseValue(label, input string) (any, error) {
	switch {
	case input == "":
		return nil, nil
	case input == "true", input == "false":
		return input == "true", nil
	case numberInput().MatchString(input):
		return json.Number(input), nil
	case wordInput().MatchString(input):
		return input, nil
	}
	return nil, errhint.With(fmt.Errorf("%s: invalid value %q; nothing was written", label, input),
		"use a number, a word, or a number with a unit such as 64MB")
}
