package ui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

type actionsView struct {
	Stale *notice
	// Each list has one plan per member to which the action applies.
	Switchovers, Failovers, Restarts, Reinits []plan
	Pause                                     plan
	Jobs                                      []job
}

func (h *Handler) getActions(w http.ResponseWriter, r *http.Request) {
	f := h.currentFrame(w, r)
	if f == nil {
		return
	}
	state := f.View.Source
	v := actionsView{Stale: staleNotice(f), Jobs: h.jobs.list(), Pause: planPause(state, !state.Config.Pause)}
	s, _ := h.session(r)
	var candidates []cluster.Member
	for _, m := range state.Members {
		v.Restarts = append(v.Restarts, planRestart(state, m))
		if !state.IsLeader(m) {
			candidates = append(candidates, m)
			v.Failovers = append(v.Failovers, planMove(state, m, true))
			v.Reinits = append(v.Reinits, planReinit(state, m))
		}
	}
	if state.Leader.Present {
		v.Switchovers = make([]plan, len(candidates))
		var wg sync.WaitGroup
		for i, m := range candidates {
			// The checks use the member's credentials, also at the poolers.
			v.Switchovers[i] = planMove(state, m, false)
			if s.Role.Covers(account.Operator) {
				wg.Add(1)
				spawn(h.opts.Log, func() {
					defer wg.Done()
					v.Switchovers[i] = v.Switchovers[i].checked(r.Context(), h.admin, state)
				})
			}
		}
		wg.Wait()
	}
	h.render(w, http.StatusOK, "actions-page", h.newPage(r, "Actions", "Actions", v))
}

// actionForm is the page on which a user confirms an action.
type actionForm struct {
	plan
	// Leader is the leader when the form was shown. The action is refused if it has changed.
	Leader  string
	Typed   string
	Invalid bool // Typed is wrong
	Error   *notice
}

// loadAction plans the action of a request on the current state. If that fails, it responds and returns false.
func (h *Handler) loadAction(w http.ResponseWriter, r *http.Request, s session) (actionForm, bool) {
	state, ok := h.load(w, r)
	if !ok {
		return actionForm{}, false
	}
	p, err := planAction(state, r.PathValue("action"), r.URL.Query())
	if err != nil {
		h.fail(w, r, http.StatusNotFound, "No such action", sentence(err.Error())+"; "+errhint.Of(err)+".")
		return actionForm{}, false
	}
	if !h.permit(w, r, s, p.Role) {
		return actionForm{}, false
	}
	return actionForm{plan: p.checked(r.Context(), h.admin, state), Leader: state.Leader.Name}, true
}

// load reads the cluster from the store, because a change must not be based on a stale copy. If that fails, it responds
// and returns false.
func (h *Handler) load(w http.ResponseWriter, r *http.Request) (*cluster.State, bool) {
	ctx, cancel := context.WithTimeout(r.Context(), 2*storeTimeout)
	defer cancel()
	state, err := h.admin.Load(ctx)
	if err != nil {
		h.fail(w, r, http.StatusServiceUnavailable, "This agent cannot read the consensus store",
			sentence(err.Error())+". Nothing was changed. Try the UI of another member.")
	}
	return state, err == nil
}

func (h *Handler) getAction(w http.ResponseWriter, r *http.Request, s session) {
	if form, ok := h.loadAction(w, r, s); ok {
		h.render(w, http.StatusOK, "action-page", h.newPage(r, "Actions", form.Title, form))
	}
}

func (h *Handler) postAction(w http.ResponseWriter, r *http.Request, s session) {
	form, ok := h.loadAction(w, r, s)
	if !ok {
		return
	}
	form.Typed = r.PostFormValue("confirm")
	code := http.StatusConflict
	var err error
	switch {
	case form.Refused():
		err = errors.New("the action is not possible now; nothing was changed")
	case r.PostFormValue("leader") != form.Leader:
		err = errhint.With(errors.New("the leader changed in the meantime; nothing was changed"),
			"check this page again before you confirm")
	case form.Destructive && form.Typed != form.Member:
		code, form.Invalid = http.StatusUnprocessableEntity, true
		err = errhint.With(fmt.Errorf("member name: %q does not match; nothing was changed", form.Typed),
			"type %s to confirm", form.Member)
	default:
		err = h.startAction(r, s, form.plan)
	}
	if err != nil {
		form.Error = errorNotice(err)
		form.Error.Text = sentence(form.Error.Text)
		h.render(w, code, "action-page", h.newPage(r, "Actions", form.Title, form))
		return
	}
	http.Redirect(w, r, Path+"/", http.StatusSeeOther)
}

func (h *Handler) startAction(r *http.Request, s session, p plan) error {
	requester := s.User + " (web UI)"
	return h.jobs.start(p.Title, func(ctx context.Context, progress func(string)) (string, error) {
		return p.run(s.attribute(ctx, r), h.newAdmin(func(e admin.Event) {
			if e.Kind == admin.EventProgress || e.Kind == admin.EventNotice {
				progress(e.Message)
			}
		}), requester)
	}, zap.String("command", p.Command), zap.String("user", s.User), zap.String("remote", r.RemoteAddr))
}

// planAction returns the plan for the action and the parameters in a URL.
func planAction(state *cluster.State, action string, query url.Values) (plan, error) {
	switch action {
	case "pause", "resume":
		return planPause(state, action == "pause"), nil
	case "backup":
		return planBackup(state, query.Get("type"))
	}
	if !slices.Contains([]string{"switchover", "failover", "restart", "reinit"}, action) {
		return plan{}, errhint.With(fmt.Errorf("unknown action %q", action), "choose one on the page Actions")
	}
	members, err := admin.SelectMembers(state, []string{query.Get("member")}, "")
	switch {
	case err != nil:
		return plan{}, err
	case action == "restart":
		return planRestart(state, members[0]), nil
	case action == "reinit":
		return planReinit(state, members[0]), nil
	}
	return planMove(state, members[0], action == "failover"), nil
}
