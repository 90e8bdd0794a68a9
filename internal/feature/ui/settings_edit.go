package ui

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
)

// checkTimeout is below the REST API's timeout for writing a response.
const checkTimeout = 8 * time.Second

// settingForm is the page on which a setting is edited, and then reviewed.
type settingForm struct {
	setting
	Input   string
	Invalid bool // Input was rejected
	Error   *notice
	Review  *review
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
func (h *Handler) loadSetting(w http.ResponseWriter, r *http.Request) (settingForm, *cluster.State) {
	name := r.PathValue("name")
	if !slices.Contains(editableSettings(), name) {
		h.recordRefusal(r, "protected setting")
		h.fail(w, r, http.StatusForbidden, "This setting is protected",
			"The UI changes only settings that cannot run commands or load code. To change "+name+
				", use pghactl edit-config.")
		return settingForm{}, nil
	}
	state, ok := h.load(w, r)
	if !ok {
		return settingForm{}, nil
	}
	settings := settingsOf(state, h.opts.Config(), h.opts.PostgresMajor())
	return settingForm{setting: settings[name], Input: storedSettings(state)[name]}, state
}

func (h *Handler) getSetting(w http.ResponseWriter, r *http.Request, _ session) {
	if form, state := h.loadSetting(w, r); state != nil {
		h.render(w, http.StatusOK, "setting-page", h.newPage(r, "Settings", form.Label, form))
	}
}

// postSetting shows the review of a change. It saves the change if the form names the revision that was reviewed, and
// that is still the current one.
func (h *Handler) postSetting(w http.ResponseWriter, r *http.Request, s session) {
	form, state := h.loadSetting(w, r)
	if state == nil {
		return
	}
	ctx, cancel := context.WithTimeout(s.attribute(r.Context(), r), checkTimeout)
	defer cancel()
	form.Input = strings.TrimSpace(r.PostFormValue("value"))
	code, reviewed := http.StatusOK, r.PostFormValue("revision")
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
			query := url.Values{"q": {form.Label}, "saved": {form.Name}}
			http.Redirect(w, r, Path+"/settings?"+query.Encode(), http.StatusSeeOther)
			return
		}
		log.Warn("web UI action failed", zap.Error(err))
		code, form.Review = http.StatusConflict, nil
	}
	if err != nil {
		form.Error = errorNotice(err)
	}
	h.render(w, code, "setting-page", h.newPage(r, "Settings", form.Label, form))
}

// waitForConfig waits briefly until the agent's copy of the configuration is newer than the given revision.
func (h *Handler) waitForConfig(ctx context.Context, replaced int64) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for {
		snap, _ := h.opts.Snapshot()
		if cluster.Decode(snap, h.opts.Scope).Config.ModRevision > replaced || !wait.Sleep(ctx, snapshotInterval) {
			return
		}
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

// parseValue converts the input of a form to a JSON value, or to nil if it is empty. Every editable setting is a
// number, a word, or a number with a unit, so quotes and line breaks never reach a configuration file.
func parseValue(label, input string) (any, error) {
	switch {
	case input == "":
		return nil, nil
	case input == "true", input == "false":
		return input == "true", nil
	case regexp.MustCompile(`^-?(0|[1-9]\d{0,17})(\.\d{1,9})?$`).MatchString(input):
		return json.Number(input), nil
	case regexp.MustCompile(`^[\w.-]{1,32}( [A-Za-z]{1,3})?$`).MatchString(input):
		return input, nil
	}
	return nil, errhint.With(fmt.Errorf("%s: invalid value %q; nothing was written", label, input),
		"use a number, a word, or a number with a unit such as 64MB")
}
