package restapi

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/safetext"
)

// bodyRule specifies the body that a request must have (row R-010).
type bodyRule uint8

const (
	noBody bodyRule = iota
	optionalObject
	requiredObject
)

// change describes an endpoint that modifies state.
type change struct {
	action string // as in Route
	body   bodyRule
	role   account.Role
	run    func(n Node, ctx context.Context, body json.RawMessage) Reply
}

// changes returns the endpoints of row R-005, keyed by method and first path segment. POST /citus, /mpp and /sigterm
// are not supported.
func changes() map[string]change {
	const operator, administrator = account.Operator, account.Administrator
	plain := func(action string, run func(Node, context.Context) Reply) change {
		return change{action, noBody, operator, func(n Node, ctx context.Context, _ json.RawMessage) Reply {
			return run(n, ctx)
		}}
	}
	restart := func(n Node, ctx context.Context, body json.RawMessage) Reply {
		req, refusal := parseRestart(body, time.Now())
		switch {
		case refusal != nil:
			return *refusal
		case !req.Schedule.IsZero() && n.State().Pause:
			return RestartWhilePaused()
		}
		return n.Restart(ctx, req)
	}
	reinitialize := func(n Node, ctx context.Context, body json.RawMessage) Reply {
		return n.Reinitialize(ctx, parseReinitialize(body))
	}
	return map[string]change{
		// For the role of PATCH, see onlyPauses.
		"PATCH /config":      {"change the configuration", requiredObject, operator, Node.PatchConfig},
		"PUT /config":        {"replace the configuration", requiredObject, administrator, Node.PutConfig},
		"POST /switchover":   {"switch over", requiredObject, operator, switchoverHandler(false)},
		"POST /failover":     {"force a failover", requiredObject, administrator, switchoverHandler(true)},
		"DELETE /switchover": plain("cancel the scheduled switchover", Node.CancelSwitchover),
		"POST /restart":      {"restart $member", optionalObject, operator, restart},
		"DELETE /restart":    plain("cancel the scheduled restart of $member", Node.CancelRestart),
		"POST /reload":       plain("reload the configuration of $member", Node.Reload),
		"POST /reinitialize": {"reinitialize $member", optionalObject, administrator, reinitialize},
	}
}

// change reads the body of a change, calls the agent and logs the result.
func (s *Server) change(w http.ResponseWriter, r *http.Request, c change) {
	body, failure := readObject(w, r, c.body, s.settings.Load().MaxBody)
	if failure != nil {
		s.writeReply(w, *failure)
		return
	}
	if actor, _ := account.ActorOf(r.Context()); r.Method == http.MethodPatch && !onlyPauses(body) {
		if err := actor.Require(account.Administrator); err != nil {
			s.refuse(w, r, err)
			return
		}
	}
	select {
	case s.operations <- struct{}{}:
		defer func() { <-s.operations }()
	default:
		s.writeReply(w, NotPossible("too many operations already in progress"))
		return
	}
	s.runChange(w, r, c, body)
}

// onlyPauses reports whether a patch of the configuration does nothing but pause or resume the cluster.
func onlyPauses(patch json.RawMessage) bool {
	f := parseFields(patch)
	return len(f) == 1 && slices.Contains([]string{"true", "false", "null"}, string(f["pause"]))
}

// runChange executes a change. It is not canceled if the client disconnects, because an interrupted switchover is worse
// than an unobserved one.
func (s *Server) runChange(w http.ResponseWriter, r *http.Request, c change, body json.RawMessage) {
	// The response may take much longer than the usual write deadline. Test connections do not support deadlines, so
	// the error is ignored.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(operationTimeout + writeTimeout))
	ctx, cancel := context.WithTimeout(s.base, operationTimeout)
	defer cancel()
	connOf(r).pin(true)
	defer connOf(r).pin(false)
	start := time.Now()
	actor, _ := account.ActorOf(r.Context())
	reply := c.run(s.node, account.WithActor(ctx, actor), body)
	switch {
	case segment(r.URL.Path) != "config":
		action, detail := c.describe(body, reply)
		s.recordChange(r, action, detail, reply.Outcome())
	case reply.Outcome() != OutcomeDone: // otherwise the agents record the difference when they observe it
		s.recordChange(r, "", "", reply.Outcome())
	}
	user, _, _ := r.BasicAuth()
	s.log.Info("REST API change request completed", zap.String("method", r.Method),
		zap.String("path", clip(r.URL.Path)), zap.String("remote", r.RemoteAddr), zap.String("user", clip(user)),
		zap.Int("code", reply.Code), zap.String("response", clip(reply.Text)),
		zap.Duration("duration", time.Since(start)))
	w.Header().Set(OutcomeHeader, string(reply.Outcome()))
	s.writeReply(w, reply)
}

// describe returns the text of the audit record of a request that does not concern the configuration.
func (c change) describe(body json.RawMessage, reply Reply) (action, detail string) {
	action, detail = c.action, describeBody(body)
	if leader := parseFields(body).text("leader"); leader != "" {
		action += " from " + clip(leader)
	}
	if candidate := parseFields(body).text("candidate"); candidate != "" {
		action += " to " + clip(candidate)
	}
	if reply.Code >= http.StatusBadRequest {
		detail = strings.TrimSpace(detail + "\n" + clip(reply.Text))
	}
	return action, detail
}

// readObject reads a JSON object from the body. On failure it returns the reply to send.
func readObject(w http.ResponseWriter, r *http.Request, rule bodyRule, limit int64) (json.RawMessage, *Reply) {
	if rule == noBody {
		return nil, nil
	}
	page := func(code int, text string) *Reply { return &Reply{Code: code, Text: text, Page: true} }
	if r.Header.Get("Content-Length") == "" {
		if rule == optionalObject && r.ContentLength == 0 {
			return json.RawMessage("{}"), nil
		}
		return nil, page(http.StatusLengthRequired, "the request has no Content-Length")
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if tooLarge := new(http.MaxBytesError); errors.As(err, &tooLarge) {
		return nil, page(http.StatusRequestEntityTooLarge, "the request body is too large")
	}
	if err != nil {
		return nil, page(http.StatusBadRequest, "the request body is incomplete")
	}
	if len(body) == 0 && rule == optionalObject {
		return json.RawMessage("{}"), nil
	}
	if safetext.TooDeep(body, safetext.MaxRequestDepth) {
		return nil, page(http.StatusBadRequest, "the request body is nested too deeply")
	}
	var object map[string]json.RawMessage
	if err := json.Unmarshal(body, &object); err != nil || object == nil {
		return nil, page(http.StatusBadRequest, "the request body is not a JSON object")
	}
	if len(object) == 0 && rule == requiredObject {
		return nil, page(http.StatusBadRequest, "the request body is an empty object")
	}
	return body, nil
}

// switchoverHandler returns the handler for a switchover or a manual failover.
func switchoverHandler(failover bool) func(Node, context.Context, json.RawMessage) Reply {
	return func(n Node, ctx context.Context, body json.RawMessage) Reply {
		req, refusal := parseSwitchover(body, failover, time.Now())
		if refusal != nil {
			return *refusal
		}
		req.Requester = requester(ctx, parseFields(body).text("requester"))
		req.WithoutPoolers = parseFields(body).boolean("without_poolers")
		return n.Switchover(ctx, req)
	}
}
