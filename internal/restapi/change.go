package restapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/election"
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
	run    func(n Node, ctx context.Context, body json.RawMessage) api.Reply
}

// changes returns the endpoints of row R-005, keyed by method and first path segment. POST /citus, /mpp and /sigterm
// are not supported.
func changes() map[string]change {
	const operator, administrator = account.Operator, account.Administrator
	plain := func(action string, run func(Node, context.Context) api.Reply) change {
		return change{action, noBody, operator, func(n Node, ctx context.Context, _ json.RawMessage) api.Reply {
			return run(n, ctx)
		}}
	}
	restart := func(n Node, ctx context.Context, body json.RawMessage) api.Reply {
		req, refusal := parseRestart(body, time.Now())
		switch {
		case refusal != nil:
			return *refusal
		case !req.Schedule.IsZero() && n.State().Pause:
			return api.RestartWhilePaused()
		}
		return n.Restart(ctx, req)
	}
	reinitialize := func(n Node, ctx context.Context, body json.RawMessage) api.Reply {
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
		s.writeReply(w, api.NotPossible("too many operations already in progress"))
		return
	}
	s.runChange(w, r, c, body)
}

// onlyPauses reports whether a patch of the configuration does nothing but pause or resume the cluster.
func onlyPauses(patch json.RawMessage) bool {
	f := parseFields(patch)
	return len(f) == 1 && slices.Contains([]string{"true", "false", "null"}, string(f["pause"]))
}

// runChange executes a change. Once it has started, it is not canceled if the client disconnects, because an
// interrupted switchover is worse than an unobserved one.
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
	reply := c.run(s.node, account.WithActor(withClient(ctx, r), actor), body)
	switch {
	case segment(r.URL.Path) != "config":
		action, detail := c.describe(body, reply)
		s.recordChange(r, action, detail, reply.Outcome())
	case reply.Outcome() != api.OutcomeDone: // otherwise the agents record the difference when they observe it
		s.recordChange(r, "", "", reply.Outcome())
	}
	user, _, _ := r.BasicAuth()
	s.log.Info("REST API change request completed", zap.String("method", r.Method),
		zap.String("path", clip(r.URL.Path)), zap.String("remote", r.RemoteAddr), zap.String("user", clip(user)),
		zap.Int("code", reply.Code), zap.String("response", clip(reply.Text)),
		zap.Duration("duration", time.Since(start)))
	w.Header().Set(api.OutcomeHeader, string(reply.Outcome()))
	s.writeReply(w, reply)
}

// describe returns the text of the audit record of a request that does not concern the configuration.
func (c change) describe(body json.RawMessage, reply api.Reply) (action, detail string) {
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
func readObject(w http.ResponseWriter, r *http.Request, rule bodyRule, limit int64) (json.RawMessage, *api.Reply) {
	if rule == noBody {
		return nil, nil
	}
	page := func(code int, text string) *api.Reply { return &api.Reply{Code: code, Text: text, Page: true} }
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
func switchoverHandler(failover bool) func(Node, context.Context, json.RawMessage) api.Reply {
	return func(n Node, ctx context.Context, body json.RawMessage) api.Reply {
		req, refusal := parseSwitchover(body, failover, time.Now())
		if refusal != nil {
			return *refusal
		}
		req.Requester = requester(ctx, parseFields(body).text("requester"))
		req.WithoutPoolers = parseFields(body).boolean("without_poolers")
		return n.Switchover(ctx, req)
	}
}

func bad(format string, args ...any) *api.Reply {
	r := api.Refused(http.StatusBadRequest, fmt.Sprintf(format, args...))
	return &r
}

// fields is a JSON object whose values are decoded individually, so a field of the wrong type does not affect the
// others.
type fields map[string]json.RawMessage

func parseFields(body json.RawMessage) fields {
	var f fields
	if json.Unmarshal(body, &f) != nil {
		return nil
	}
	return f
}

// text returns the first of the named fields that is a non-empty string or a number. Other types count as missing.
func (f fields) text(names ...string) string {
	for _, name := range names {
		var s string
		if json.Unmarshal(f[name], &s) == nil && s != "" {
			return s
		}
		var n json.Number
		if json.Unmarshal(f[name], &n) == nil && n != "" {
			return n.String()
		}
	}
	return ""
}

// boolean reports whether any of the named fields is true, given as a boolean, a string or a number.
func (f fields) boolean(names ...string) bool {
	for _, name := range names {
		var b bool
		if json.Unmarshal(f[name], &b) == nil && b {
			return true
		}
		switch strings.ToLower(f.text(name)) {
		case "true", "on", "yes", "1":
			return true
		}
	}
	return false
}

// maxCandidateBytes limits the name of a candidate. That of a scheduled switchover is stored even if no member has it.
const maxCandidateBytes = 255

// parseSwitchover validates the format of POST /switchover and /failover, in the order of rows. The
// agent checks whether the cluster permits the request.
func parseSwitchover(body json.RawMessage, failover bool, now time.Time) (api.SwitchoverRequest, *api.Reply) {
	f := parseFields(body)
	req := api.SwitchoverRequest{Leader: f.text("leader"), Candidate: f.text("candidate", "member")}
	at := f.text("scheduled_at")
	switch {
	case failover && req.Candidate == "":
		return req, bad("Failover could be performed only to a specific candidate")
	case failover && at != "" && req.Leader == "":
		return req, bad("Failover can't be scheduled")
	case len(req.Candidate) > maxCandidateBytes:
		return req, bad("candidate: %s: must not exceed %d bytes", clip(req.Candidate), maxCandidateBytes)
	case !failover && req.Leader == "":
		return req, bad("Switchover could be performed only from a specific leader")
	}
	if at != "" {
		t, refusal := parseSchedule(at, "switchover", now)
		if refusal != nil {
			return req, refusal
		}
		req.ScheduledAt = t
	}
	if req.Leader != "" && req.Leader == req.Candidate {
		return req, bad("Switchover target and source are the same")
	}
	return req, nil
}

// validVersion reports whether s has the form X.Y or X.Y.Z. Its length is limited, because the member key has it.
func validVersion(s string) bool {
	parts := strings.Split(s, ".")
	for _, part := range parts {
		if _, err := strconv.ParseUint(part, 10, 10); err != nil || len(part) > 4 {
			return false
		}
	}
	return len(parts) == 2 || len(parts) == 3
}

// parseRestart validates the format of POST /restart (row R-101).
func parseRestart(body json.RawMessage, now time.Time) (api.RestartRequest, *api.Reply) {
	var req api.RestartRequest
	f := parseFields(body)
	for _, name := range slices.Sorted(maps.Keys(f)) {
		value := f.text(name)
		switch name {
		case "schedule":
			t, refusal := parseSchedule(value, "restart", now)
			if refusal != nil {
				return req, refusal
			}
			req.Schedule = t
		case "role":
			if value == "master" { // before Patroni 4
				value = api.RolePrimary
			}
			switch value {
			case api.RolePrimary, api.RoleStandbyLeader, api.RoleReplica:
				req.Role = value
			default:
				return req, bad("role must be one of primary, standby_leader, replica")
			}
		case "postgres_version":
			if !validVersion(value) {
				return req, bad("postgres_version must have the form X.Y or X.Y.Z")
			}
			req.PostgresVersion = value
		case "timeout":
			d, err := pgoptions.ParseDuration(value)
			if err != nil || d <= 0 {
				return req, bad("timeout must be a number of seconds greater than zero")
			}
			if d > operationTimeout {
				return req, bad("timeout: %s: must not exceed 24 hours", clip(value))
			}
			req.Timeout = d
		case "restart_pending":
			req.RestartPending = true // any value counts (row H-197)
		case "without_poolers":
			req.WithoutPoolers = f.boolean(name)
		default:
			return req, bad("unknown restart filter %s", strconv.Quote(name))
		}
	}
	return req, nil
}

// parseReinitialize accepts both spellings of from_leader: the one that Patroni implements and the one that it
// documents (row R-103).
func parseReinitialize(body json.RawMessage) api.ReinitializeRequest {
	f := parseFields(body)
	return api.ReinitializeRequest{
		Force: f.boolean("force"), FromLeader: f.boolean("from_leader", "from-leader"),
		FromRemote: f.boolean("from_remote"),
	}
}

// parseFailsafe parses the request of row R-110 and the pgha extension. Malformed slots are dropped. A malformed
// extension is rejected, because it specifies how long the caller will rely on the promise.
func parseFailsafe(body json.RawMessage, received election.Instant) (api.FailsafeRequest, *api.Reply) {
	f := parseFields(body)
	req := api.FailsafeRequest{
		Name: f.text("name"), ConnURL: f.text("conn_url"), APIURL: f.text("api_url"), ReceivedAt: received,
	}
	if len(req.Name) > maxHeartbeatName {
		return req, bad("name must not be longer than %d bytes", maxHeartbeatName)
	}
	for name, raw := range parseFields(f["slots"]) {
		var lsn uint64
		if json.Unmarshal(raw, &lsn) != nil {
			continue
		}
		if req.Slots == nil {
			req.Slots = map[string]pgstate.LSN{}
		}
		req.Slots[name] = pgstate.LSN(lsn)
	}
	raw, ok := f["pgha"]
	if !ok {
		return req, nil
	}
	var extra api.FailsafeExtra
	if err := json.Unmarshal(raw, &extra); err != nil {
		return req, bad("invalid pgha field: %v", err)
	}
	if extra.TTLMillis <= 0 || extra.TTLMillis > maxPromise.Milliseconds() {
		return req, bad("pgha.ttl_ms: %d: must be between 1 ms and %s", extra.TTLMillis, maxPromise)
	}
	req.Extra = extra
	return req, nil
}

// maxPromise is the longest promise that the fencer accepts. The agent applies a limit that follows the ttl.
const maxPromise = time.Hour

// parseSchedule parses a time, which must be in the future and include a time zone.
func parseSchedule(s, action string, now time.Time) (time.Time, *api.Reply) {
	unprocessable := func(text string) (time.Time, *api.Reply) {
		r := api.Refused(http.StatusUnprocessableEntity, text)
		return time.Time{}, &r
	}
	s = strings.TrimSpace(s)
	for _, layout := range api.TimeLayouts() {
		t, err := time.Parse(layout, s)
		if err != nil {
			continue
		}
		// UTC and GMT are the only unambiguous abbreviations. Go would parse the others as UTC.
		zone, offset := t.Zone()
		utc := offset == 0 && (zone == "UTC" || zone == "GMT")
		if strings.HasSuffix(layout, "MST") && !utc {
			continue
		}
		if !t.After(now) {
			return unprocessable("the " + action + " cannot be scheduled in the past")
		}
		return t, nil
	}
	for _, layout := range api.TimeLayouts("") {
		if _, err := time.Parse(layout, s); err == nil {
			return time.Time{}, bad("the time of the %s needs a time zone", action)
		}
	}
	return unprocessable("the time of the " + action + " is invalid; use the format 2006-01-02T15:04:05+00:00")
}

// failsafeTimeout bounds the response to a primary in failsafe mode. Patroni times out after two seconds, so a later
// promise would be useless.
const failsafeTimeout = 1500 * time.Millisecond

// failsafe handles POST /failsafe (row R-110). It is separate from other changes because the response has an extra
// header and because it must not count against maxOperations: a slow restart must not make this member reject its
// primary.
func (s *Server) failsafe(w http.ResponseWriter, r *http.Request) {
	received := s.node.Now()
	body, failure := readObject(w, r, requiredObject, s.settings.Load().MaxBody)
	if failure != nil {
		s.writeReply(w, *failure)
		return
	}
	req, failure := parseFailsafe(body, received)
	if failure != nil {
		s.writeReply(w, *failure)
		return
	}
	ctx, cancel := context.WithTimeout(s.base, failsafeTimeout)
	defer cancel()
	reply, lsn := s.node.Failsafe(ctx, req)
	if lsn > 0 {
		w.Header().Set("lsn", strconv.FormatUint(uint64(lsn), 10))
	}
	s.writeReply(w, reply)
}
