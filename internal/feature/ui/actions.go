package ui

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolling"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

type actionsView struct {
	// Each list has one entry per member to which the action applies.
	Switchovers, Failovers, Restarts, Reinits []memberPlan
	Rolling                                   []plan
	Pending                                   string // the members that need a restart
	Pause                                     plan
	Jobs                                      []job
}

// memberPlan is an action with the current state of its member.
type memberPlan struct {
	plan
	Target  member
	Checked bool
}

func (h *Handler) actionsData(ctx context.Context, f *frame, r reader) any {
	state := f.View.Source
	v := actionsView{Jobs: f.Jobs, Pause: planPause(state, !state.Config.Pause)}
	var checked map[string]plan
	if r.Role.Covers(account.Operator) { // the checks use the member's credentials, also at the poolers
		checked = h.checkedSwitchovers(ctx, f.View)
	}
	var pending []cluster.Member
	for _, target := range membersOf(f.View) {
		m, registered := state.Find(target.Name)
		if !registered {
			continue
		}
		if m.PendingRestart {
			pending = append(pending, m)
		}
		v.Restarts = append(v.Restarts, memberPlan{plan: planRestart(state, m), Target: target})
		if state.IsLeader(m) {
			continue
		}
		v.Failovers = append(v.Failovers, memberPlan{plan: planMove(state, m, true), Target: target})
		v.Reinits = append(v.Reinits, memberPlan{plan: planReinit(state, m), Target: target})
		if p, ok := checked[m.Name]; ok {
			v.Switchovers = append(v.Switchovers, memberPlan{p, target, true})
		} else if state.Leader.Present {
			v.Switchovers = append(v.Switchovers, memberPlan{plan: planMove(state, m, false), Target: target})
		}
	}
	v.Pending = cluster.JoinNames(pending)
	for _, which := range []string{"pending", "upgraded", "all"} {
		if p, err := planRolling(state, which); err == nil && (which != "pending" || len(pending) > 0) {
			v.Rolling = append(v.Rolling, p)
		}
	}
	return v
}

// checkedSwitchovers returns the switchover to each standby with its checks, or nil until they have run on the roles and
// states in v.
func (h *Handler) checkedSwitchovers(ctx context.Context, v *cluster.View) map[string]plan {
	state := v.Source
	if !state.Leader.Present {
		return nil
	}
	key := fmt.Appendln(nil, shownState(state), v.Headline.Severity)
	for _, m := range v.Members {
		key = fmt.Appendln(key, m.Name, m.Role, running(m))
	}
	plans, _ := h.switchovers.get(ctx, string(key), func(ctx context.Context) map[string]plan {
		standbys := slices.DeleteFunc(slices.Clone(state.Members), state.IsLeader)
		plans := map[string]plan{}
		for _, p := range parallel.Map(standbys, func(m cluster.Member) plan {
			return planMove(state, m, false).checked(ctx, h.admin)
		}) {
			plans[p.Member] = p
		}
		return plans
	})
	if plans == nil {
		return nil
	}
	return *plans
}

// actionForm is the page on which a user confirms an action.
type actionForm struct {
	plan
	// Leader is the leader when the form was shown. The action is refused if it has changed.
	Leader string
	// ID is new for each form, so that a form that is submitted twice starts one action.
	ID      string
	Checked time.Time
	Typed   string
	Invalid bool // Typed is wrong
	Error   *notice
}

// loadAction plans the action of a request on the current state. If that fails, it responds and returns false.
func (h *Handler) loadAction(w http.ResponseWriter, r *http.Request, s session) (actionForm, bool) {
	state, ok := h.load(w, r, s)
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
	ctx, cancel := context.WithTimeout(r.Context(), checkTimeout)
	defer cancel()
	return actionForm{plan: p.checked(ctx, h.admin), Leader: state.Leader.Name, ID: rand.Text(), Checked: time.Now()}, true
}

// load reads the cluster from the store, because a change must not be based on a stale copy. If that fails, it responds
// and returns false.
func (h *Handler) load(w http.ResponseWriter, r *http.Request, s session) (*cluster.State, bool) {
	ctx, cancel := context.WithTimeout(r.Context(), 2*storeTimeout)
	defer cancel()
	state, err := h.admin.Load(ctx)
	if err != nil {
		h.fail(w, r, http.StatusServiceUnavailable, "This agent cannot read the consensus store",
			sentence(err.Error())+". Nothing was changed. Try the UI of another member.")
		return nil, false
	}
	if h.signedOut(s, state.Snapshot) { // this agent's copy of the store may be behind
		redirectToSignIn(w, r)
		return nil, false
	}
	return state, true
}

func (h *Handler) getAction(w http.ResponseWriter, r *http.Request, s session) {
	if form, ok := h.loadAction(w, r, s); ok {
		h.renderAction(w, r, http.StatusOK, form)
	}
}

func (h *Handler) renderAction(w http.ResponseWriter, r *http.Request, code int, form actionForm) {
	h.renderForm(w, code, "action-page", forLeader+form.Leader, h.newPage(r, "Actions", form.Title, form))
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
	case h.jobs.started(r.PostFormValue("id")): // the action itself may be why the checks now fail
	case form.Refused():
		err = errors.New("the action is not possible now; nothing was changed")
	case r.PostFormValue("leader") != form.Leader:
		err = errhint.With(errors.New("the leader changed in the meantime; nothing was changed"),
			"check this page again before you confirm")
	case r.PostFormValue("order") != form.Order():
		err = errhint.With(errors.New("the steps changed in the meantime; nothing was changed"),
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
		h.renderAction(w, r, code, form)
		return
	}
	http.Redirect(w, r, Path+"/", http.StatusSeeOther)
}

func (h *Handler) startAction(r *http.Request, s session, p plan) error {
	return h.jobs.start(r.PostFormValue("id"), p.Title, func(ctx context.Context, progress func(string)) (string, error) {
		client := h.newAdmin(func(e admin.Event) {
			if e.Kind == admin.EventProgress || e.Kind == admin.EventNotice {
				progress(e.Message)
			}
		})
		return p.run(s.attribute(ctx, r), actor{client, s.User + " (web UI)", progress})
	}, zap.String("command", p.Command), zap.String("user", s.User), zap.String("remote", r.RemoteAddr))
}

// planAction returns the plan for the action and the parameters in a URL.
func planAction(state *cluster.State, action string, query url.Values) (plan, error) {
	switch action {
	case "pause", "resume":
		return planPause(state, action == "pause"), nil
	case "rolling-restart":
		return planRolling(state, query.Get("members"))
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
	Steps       []rolling.Step

	// check, if set, returns the plan with the results of the checks that query agents.
	check func(context.Context, *admin.Client, plan) plan
	run   func(context.Context, actor) (message string, err error)
}

// actor carries out a plan for a user.
type actor struct {
	*admin.Client
	requester string
	progress  func(step string)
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

// checked adds the checks that query agents.
func (p plan) checked(ctx context.Context, c *admin.Client) plan {
	if p.check == nil {
		return p
	}
	return p.check(ctx, c, p)
}

func memberHref(action, name string) string {
	return Path + "/actions/" + action + "?member=" + url.QueryEscape(name)
}

func planMove(state *cluster.State, m cluster.Member, failover bool) plan {
	move := cluster.Move{Leader: state.Leader.Name, Candidate: m.Name}
	p := plan{
		Title: "Switch over to " + m.Name, Verb: "Switch over", Member: m.Name, Role: account.Operator,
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
	p.check = func(ctx context.Context, c *admin.Client, p plan) plan {
		for _, check := range c.Preflight(ctx, state, move) {
			n := notice{toneOf(check.Severity), check.Summary, check.Remedy}
			if check.Severity == problem.Info {
				n.Tone = toneOK
			}
			p.Checks = append(p.Checks, n)
		}
		return p
	}
	p.run = func(ctx context.Context, c actor) (string, error) {
		move.Requester = c.requester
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
	if warning := state.BlockWarning(m); warning != "" {
		p.Checks = append(p.Checks, notice{Tone: toneWarning, Text: warning})
	}
	if m.PendingRestart {
		p.Checks = append(p.Checks, notice{
			Tone: toneInfo,
			Text: "pending: " + cluster.PendingReasons(m.PendingReason, 0, ", "),
			Hint: "some settings need the members to restart in a certain order, which the rolling restart finds",
		})
	}
	p.run = func(ctx context.Context, c actor) (string, error) {
		request := admin.RestartRequest{Members: []string{m.Name}, Wait: true, WaitTimeout: progressTimeout}
		results, err := c.Restart(ctx, state, request)
		if err != nil {
			return "", err
		}
		return "PostgreSQL is running again", withoutStatus(results[0].Err)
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
	p.run = func(ctx context.Context, c actor) (string, error) {
		before := c.DataID(ctx, m)
		result := c.Reinit(ctx, state, m, admin.ReinitOptions{})
		if result.OK {
			result = c.WaitReinit(ctx, m, before, reinitTimeout)
		}
		return "PostgreSQL is running on the new data directory", withoutStatus(result.Err)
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
	p.run = func(ctx context.Context, c actor) (string, error) {
		_, err := c.SetPause(ctx, state, admin.PauseRequest{Pause: pause, Wait: true})
		return outcome, err
	}
	return p
}

func backupTypes() []string {
	return []string{string(backupapi.Full), string(backupapi.Differential), string(backupapi.Incremental)}
}

// backupChecks returns why no backup can start, if that is so.
func backupChecks(state *cluster.State) []notice {
	d, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid configuration names no tool
	switch {
	case d.Backup.Program() == "":
		return []notice{{toneCritical, "no backup repository is configured", "run " + backupSetup(state.Scope)}}
	case !state.Leader.Present:
		return []notice{{Tone: toneCritical, Text: "the cluster has no leader"}}
	}
	return nil
}

func backupSetup(scope string) string {
	return commandLine("edit-config", scope, "--set", "pgha.backup=/var/lib/pgbackrest")
}

func planBackup(state *cluster.State, kind string) (plan, error) {
	if types := backupTypes(); !slices.Contains(types, kind) {
		return plan{}, errhint.With(fmt.Errorf("type: invalid value %q", kind), "use %s", strings.Join(types, ", "))
	}
	return plan{
		Title: sentence(kind) + " backup", Verb: "Start backup", Href: Path + "/actions/backup?type=" + kind,
		Effect:  "A member writes a backup to the first repository. Clients are not interrupted.",
		Command: commandLine("backup", "now", state.Scope, "--type", kind),
		Role:    account.Operator,
		Checks:  backupChecks(state),
		run: func(ctx context.Context, c actor) (string, error) {
			record, err := backupclient.Start(ctx, c.Client, state, backupapi.Params{Type: backupapi.Type(kind)})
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
