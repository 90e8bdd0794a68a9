package ui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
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

const (
	// progressTimeout is how long a role change or restart may make no progress, as in pghactl.
	progressTimeout = 2 * time.Minute
	reinitTimeout   = 24 * time.Hour
)

// plan describes an action on the current state of the cluster, and performs it.
type plan struct {
	Title, Effect string
	Verb          string // the label of its button
	Href          string
	Member        string
	Command       string // the equivalent pghactl command
	// Role is the least role that may perform the action. Empty means administrator.
	Role account.Role
	// Destructive actions can lose data or interrupt clients without a successor. The user must type Member.
	Destructive bool
	Checks      []notice

	move *cluster.Move
	run  func(ctx context.Context, c *admin.Client, requester string) (message string, err error)
}

// Refused reports whether a check rules the action out.
func (p plan) Refused() bool {
	return slices.ContainsFunc(p.Checks, func(n notice) bool { return n.Tone == toneCritical })
}

// Verdict summarizes the checks.
func (p plan) Verdict() notice {
	switch {
	case p.Refused():
		return notice{Tone: toneCritical, Text: "not possible"}
	case slices.ContainsFunc(p.Checks, func(n notice) bool { return n.Tone == toneWarning }):
		return notice{Tone: toneWarning, Text: "with warnings"}
	}
	return notice{Tone: toneOK, Text: "ready"}
}

// checked adds the pre-flight checks of a switchover or failover, which query agents.
func (p plan) checked(ctx context.Context, c *admin.Client, state *cluster.State) plan {
	if p.move == nil {
		return p
	}
	for _, check := range c.Preflight(ctx, state, *p.move) {
		n := notice{toneOf(check.Severity), check.Summary, check.Remedy}
		if check.Severity == problem.Info {
			n.Tone = toneOK
		}
		p.Checks = append(p.Checks, n)
	}
	return p
}

func memberHref(action, name string) string {
	return Path + "/actions/" + action + "?member=" + url.QueryEscape(name)
}

func planMove(state *cluster.State, m cluster.Member, failover bool) plan {
	move := cluster.Move{Leader: state.Leader.Name, Candidate: m.Name}
	p := plan{
		Title: "Switch over to " + m.Name, Verb: "Switch over", Member: m.Name, move: &move, Role: account.Operator,
		Effect: fmt.Sprintf("The leader %s shuts down cleanly, and %s is promoted once it has all WAL. "+
			"Clients are disconnected, and no commit is lost.", move.Leader, m.Name),
		Command: commandLine("switchover", state.Scope, "--leader", move.Leader, "--candidate", m.Name),
	}
	if failover {
		move.Leader, move.Failover = "", true
		p.Title = "Fail over to " + m.Name
		p.Verb, p.Role = "Fail over", account.Administrator
		p.Destructive = true
		p.Effect = fmt.Sprintf("Member %s is promoted even if it lacks commits. Those commits are lost.", m.Name)
		p.Command = commandLine("failover", state.Scope, "--candidate", m.Name)
	}
	p.Href = memberHref(move.Kind(), m.Name)
	p.run = func(ctx context.Context, c *admin.Client, requester string) (string, error) {
		move.Requester = requester
		result, err := c.Switchover(ctx, state, move, progressTimeout)
		return result.Message, err
	}
	return p
}

func planRestart(state *cluster.State, m cluster.Member) plan {
	p := plan{
		Title: "Restart " + m.Name, Verb: "Restart", Member: m.Name, Href: memberHref("restart", m.Name),
		Effect: fmt.Sprintf("PostgreSQL on %s shuts down cleanly and starts again. Its clients are disconnected.",
			m.Name),
		Command:     commandLine("restart", state.Scope, m.Name),
		Role:        account.Operator,
		Destructive: true,
	}
	if state.IsLeader(m) {
		p.Checks = append(p.Checks, notice{
			Tone: toneWarning,
			Text: "this is the leader: writes fail until it has started",
		})
	}
	if m.PendingRestart {
		p.Checks = append(p.Checks, notice{
			Tone: toneInfo,
			Text: "applies " + cluster.PendingReasons(m.PendingReason, 0, ", "),
		})
	}
	p.run = func(ctx context.Context, c *admin.Client, _ string) (string, error) {
		request := admin.RestartRequest{Members: []string{m.Name}, Wait: true, WaitTimeout: progressTimeout}
		results, err := c.Restart(ctx, state, request)
		if err != nil {
			return "", err
		}
		return "PostgreSQL is running again", results[0].Err
	}
	return p
}

func planReinit(state *cluster.State, m cluster.Member) plan {
	p := plan{
		Title: "Reinitialize " + m.Name, Verb: "Reinitialize", Member: m.Name, Href: memberHref("reinit", m.Name),
		Effect:      fmt.Sprintf("The data directory of %s is replaced with a new base backup.", m.Name),
		Command:     commandLine("reinit", state.Scope, m.Name),
		Destructive: true,
	}
	if err := admin.CheckReinit(state, m); err != nil {
		p.Checks = []notice{*errorNotice(err)}
	}
	p.run = func(ctx context.Context, c *admin.Client, _ string) (string, error) {
		before := c.DataID(ctx, m)
		result := c.Reinit(ctx, state, m, admin.ReinitOptions{})
		if result.OK {
			result = c.WaitReinit(ctx, m, before, reinitTimeout)
		}
		return "PostgreSQL is running on the new data directory", result.Err
	}
	return p
}

func planPause(state *cluster.State, pause bool) plan {
	name, outcome := "resume", "maintenance mode is off"
	p := plan{
		Title:  "Resume the cluster",
		Verb:   "Resume",
		Effect: "Ends maintenance mode. Automatic failover is on again.",
	}
	if pause {
		name, outcome = "pause", "maintenance mode is on"
		p = plan{
			Title: "Pause the cluster", Verb: "Pause",
			Effect: "Starts maintenance mode. PostgreSQL keeps running, but there is no automatic failover.",
		}
	}
	p.Href, p.Command = Path+"/actions/"+name, commandLine(name, state.Scope)
	p.Role = account.Operator
	if pause == state.Config.Pause {
		p.Checks = []notice{{Tone: toneCritical, Text: outcome + " already"}}
	}
	p.run = func(ctx context.Context, c *admin.Client, _ string) (string, error) {
		_, err := c.SetPause(ctx, state, admin.PauseRequest{Pause: pause, Wait: true})
		return outcome, err
	}
	return p
}

func planBackup(state *cluster.State, kind string) (plan, error) {
	types := []string{string(repo.Full), string(repo.Differential), string(repo.Incremental)}
	if !slices.Contains(types, kind) {
		return plan{}, errhint.With(fmt.Errorf("type: invalid value %q", kind), "use %s", strings.Join(types, ", "))
	}
	return plan{
		Title: sentence(kind) + " backup", Verb: "Start backup", Href: Path + "/actions/backup?type=" + kind,
		Effect:  "The leader writes a backup to the first repository. Clients are not interrupted.",
		Command: commandLine("backup", "now", state.Scope, "--type", kind),
		Role:    account.Operator,
		run: func(ctx context.Context, c *admin.Client, _ string) (string, error) {
			record, err := backup.Start(ctx, c, state, backup.Params{Type: repo.Type(kind)})
			if err != nil {
				return "", err
			}
			if _, err := c.WaitOperation(ctx, record.ID, func(feature.Record) {}); err != nil {
				// The outcome is shown without sign-in, so it must not include the output of the backup tool.
				return "", errhint.With(errors.New("the backup did not complete"), "%s",
					commandLine("operations", "show", state.Scope, strconv.FormatUint(record.ID, 10)))
			}
			return "the backup is complete", nil
		},
	}, nil
}

const (
	maxRunningJobs = 4
	keptJobs       = 10
)

// job is an action that a user has started on this agent. It continues if the browser disconnects.
type job struct {
	Title, Message, Hint string
	Tone                 tone
	Started, Finished    time.Time
}

// jobFunc performs an action and returns a message about its success. progress may be called with its current step.
type jobFunc func(ctx context.Context, progress func(string)) (string, error)

// jobs runs actions and keeps their outcomes.
type jobs struct {
	log     *zap.Logger
	queue   chan func(context.Context)
	version atomic.Uint64 // changes with the result of list

	mu  sync.Mutex
	all []*job // newest first
}

func (js *jobs) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case work := <-js.queue:
			spawn(js.log, func() { work(ctx) })
		}
	}
}

// start runs work in the background, and logs it with the fields. It fails if the same action is running, which is
// usually the result of a double click.
func (js *jobs) start(title string, work jobFunc, fields ...zap.Field) error {
	js.mu.Lock()
	defer js.mu.Unlock()
	active := slices.DeleteFunc(slices.Clone(js.all), func(j *job) bool { return !j.Finished.IsZero() })
	if len(active) >= maxRunningJobs || slices.ContainsFunc(active, func(j *job) bool { return j.Title == title }) {
		return errhint.With(errors.New("an earlier action is still running, so nothing was started"),
			"follow its progress on the overview")
	}
	j := &job{Title: title, Message: "In progress", Tone: toneInfo, Started: time.Now()}
	js.all = slices.Insert(js.all, 0, j)
	if len(js.all) > keptJobs {
		js.all = append(js.all[:keptJobs],
			slices.DeleteFunc(js.all[keptJobs:], func(j *job) bool { return !j.Finished.IsZero() })...)
	}
	js.version.Add(1)
	log := js.log.With(fields...)
	log.Info("web UI action started")
	js.queue <- func(ctx context.Context) {
		message, err := "", errors.New("the action ended with an internal error")
		defer func() { js.finish(log, j, message, err) }()
		message, err = work(ctx, func(step string) { js.update(func() { j.Message = sentence(step) }) })
	}
	return nil
}

func (js *jobs) finish(log *zap.Logger, j *job, message string, err error) {
	t := toneOK
	if err != nil {
		t, message = toneCritical, err.Error()
		log.Warn("web UI action failed", zap.Error(err))
	} else {
		log.Info("web UI action succeeded")
	}
	js.update(func() {
		j.Tone = t
		j.Message = sentence(message)
		j.Hint = errhint.Of(err)
		j.Finished = time.Now()
	})
}

func (js *jobs) update(change func()) {
	js.mu.Lock()
	defer js.mu.Unlock()
	change()
	js.version.Add(1)
}

func (js *jobs) list() []job {
	js.mu.Lock()
	defer js.mu.Unlock()
	var list []job
	for _, j := range js.all {
		list = append(list, *j)
	}
	return list
}
