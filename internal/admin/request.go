package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
)

// requestTimeout limits requests to which an agent responds without waiting for anything.
const requestTimeout = 5 * time.Second

var errNoAddress = errors.New("the member has not published an API address")

// Response is an agent's response to a request.
type Response struct {
	Status  int    // HTTP status code; zero if there was no response
	Text    string // for display only; decisions use Outcome
	Outcome api.Outcome
	// Failure is the error with which a route under /pgha/ has responded, if any.
	Failure api.Failure

	// ambiguous is set for a 503 without an outcome header. Patroni uses that code for several outcomes, so the
	// operation has to derive the outcome from the state of the cluster.
	ambiguous bool
	body      []byte
	hint      string
}

// ResponseError indicates that an agent responded, but did not carry out the request.
type ResponseError struct{ Response }

func (e *ResponseError) Error() string {
	return cmp.Or(e.Failure.Message, fmt.Sprintf("status %d: %s", e.Status, e.Text))
}

// err returns the response as an error, with a hint if the agent has sent one or has denied access.
func (r Response) err() error {
	return errhint.With(&ResponseError{r}, "%s", cmp.Or(r.Failure.Hint, r.hint))
}

// send is like sendWithin, with the default timeout.
func (c *Client) send(ctx context.Context, m cluster.Member, method, path string, body any) (Response, error) {
	return c.sendWithin(ctx, requestTimeout, m, method, path, body)
}

// sendWithin sends a request to a member's agent. It returns an error only if there is no response. The outcome is
// then "failed" if the request cannot have arrived, and "unknown" otherwise.
func (c *Client) sendWithin(
	ctx context.Context, timeout time.Duration, m cluster.Member, method, path string, body any,
) (Response, error) {
	return sendWith(ctx, c.opts.Agents.Do, timeout, m, method, path, body)
}

type doFunc func(ctx context.Context, method string, t client.Target, path string, body any) (client.Response, error)

func sendWith(
	ctx context.Context, do doFunc, timeout time.Duration, m cluster.Member, method, path string, body any,
) (Response, error) {
	if m.APIURL == "" {
		return Response{Outcome: api.OutcomeFailed}, errNoAddress
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply, err := do(ctx, method, targetOf(m), path, body)
	switch {
	case notDelivered(err):
		return Response{Outcome: api.OutcomeFailed}, err
	case err != nil:
		return Response{Outcome: api.OutcomeUnknown}, err
	}
	resp := Response{Status: reply.Code, Text: reply.Text, body: reply.Body}
	if !reply.OK() {
		resp.Failure = api.ParseFailure(reply.Body)
		resp.hint = api.RefusalHint(reply.Code, reply.Header, reply.Text)
	}
	resp.Outcome = api.Outcome(reply.Header.Get(api.OutcomeHeader))
	if resp.Outcome == "" {
		resp.Outcome, resp.ambiguous = api.OutcomeOf(reply.Code), reply.Code == http.StatusServiceUnavailable
	}
	return resp, nil
}

// targetOf returns the recipient of a request to m. Discover names a member by its address until it has responded.
func targetOf(m cluster.Member) client.Target {
	if m.Name == m.APIURL {
		return client.AnyMemberAt(m.APIURL)
	}
	return client.To(m.Member)
}

// notDelivered reports whether err proves that a request never reached the agent.
func notDelivered(err error) bool {
	failure, ok := errors.AsType[*client.Error](err)
	if !ok {
		return errors.Is(err, errNoAddress)
	}
	op, isOp := errors.AsType[*net.OpError](failure.Err)
	_, badCertificate := errors.AsType[*tls.CertificateVerificationError](failure.Err)
	_, noHandshake := errors.AsType[*pki.HandshakeError](failure.Err)
	return failure.Kind == client.KindRefused || failure.Kind == client.KindName ||
		failure.Kind == client.KindMisdirected || isOp && op.Op == "dial" || badCertificate || noHandshake
}

// why returns a member's last decisions, oldest first, and its current state.
func (c *Client) why(ctx context.Context, m cluster.Member, last int) (api.WhyDocument, error) {
	return GetPublic[api.WhyDocument](ctx, c, m, "/pgha/why?last="+strconv.Itoa(last))
}

// lastReason returns the reason for the newest of a member's last decisions that has one of the rules, or "".
func (c *Client) lastReason(ctx context.Context, m cluster.Member, last int, rules ...string) string {
	doc, _ := c.why(ctx, m, last) // the caller has a general reason
	for _, d := range slices.Backward(doc.Decisions) {
		if slices.Contains(rules, d.Rule) {
			return d.Reason
		}
	}
	return ""
}

// Action names an operation on a single member.
type Action string

// The actions of a MemberResult.
const (
	ActionRestart         Action = "restart"
	ActionReload          Action = "reload"
	ActionReinit          Action = "reinitialize"
	ActionWaitReinit      Action = "wait"
	ActionFlushRestart    Action = "flush restart"
	ActionFlushSwitchover Action = "flush switchover"
)

// MemberResult is the result of an operation on one member. Its JSON form is documented output of pghactl.
type MemberResult struct {
	Member  string      `json:"member"`
	Action  Action      `json:"action"`
	OK      bool        `json:"ok"`
	Outcome api.Outcome `json:"outcome"`
	Status  int         `json:"status,omitempty"` // HTTP status code; zero if there was no response
	Message string      `json:"message"`
	// Err is nil if OK is true. Otherwise it is the cause, and may carry a hint.
	Err error `json:"-"`
}

// successMessages lists the outcomes that count as success for an action, each with its message.
type successMessages map[api.Outcome]string

// newResult converts the return values of send into a MemberResult.
func newResult(m cluster.Member, action Action, resp Response, err error, success successMessages) MemberResult {
	result := MemberResult{Member: m.Name, Action: action, Outcome: resp.Outcome, Status: resp.Status}
	if err == nil {
		result.Message, result.OK = success[resp.Outcome]
		if result.OK {
			return result
		}
		err = resp.err()
	}
	result.Err, result.Message = err, fmt.Sprintf("%s of member %s: %s", action, m.Name, err)
	return result
}

// With these functions a feature calls its own routes. Each decodes a JSON response of status 200 or 202 into a T, and
// returns a *ResponseError for any other status.

// GetPublic requests a route that needs no credentials, and sends none.
func GetPublic[T any](ctx context.Context, c *Client, m cluster.Member, path string) (T, error) {
	return decode[T](c.send(ctx, m, http.MethodGet, path, nil))
}

// Get requests a route that needs credentials, and waits at most timeout.
func Get[T any](ctx context.Context, c *Client, m cluster.Member, timeout time.Duration, path string) (T, error) {
	return decode[T](sendWith(ctx, c.opts.Agents.DoAuthorized, timeout, m, http.MethodGet, path, nil))
}

// Post sends a request for which the agent needs at most work.
func Post[T any](
	ctx context.Context, c *Client, m cluster.Member, work time.Duration, path string, body any,
) (T, error) {
	return decode[T](c.sendWithin(ctx, work+requestTimeout, m, http.MethodPost, path, body))
}

// PostToLeader is like Post for a request that only the leader can serve, and that is safe to repeat.
func PostToLeader[T any](
	ctx context.Context, c *Client, state *cluster.State, work time.Duration, path string, body any,
) (result T, _ error) {
	leader, found := state.LeadingMember()
	if !found {
		return result, WithWhyHint(fmt.Errorf("cluster %s has no leader", state.Scope), state.Scope)
	}
	if !leader.IsPgha() {
		return result, errhint.With(fmt.Errorf("the leader %s runs Patroni", leader.Name),
			"switch over to a member that runs pgha")
	}
	resp, err := c.sendWithin(ctx, work+requestTimeout, leader, http.MethodPost, path, body)
	if err != nil {
		return result, errhint.With(fmt.Errorf("no response from the leader %s: %w", leader.Name, err),
			"the request may have been carried out in part; repeating the command is safe")
	}
	if resp.Status == http.StatusConflict || resp.Status == http.StatusUnprocessableEntity {
		return result, resp.err() // the reason concerns the request, not the member
	}
	if result, err = decode[T](resp, nil); err != nil {
		return result, fmt.Errorf("leader %s: %w", leader.Name, err)
	}
	return result, nil
}

func decode[T any](resp Response, err error) (result T, _ error) {
	if err != nil {
		return result, err
	}
	if resp.Status != http.StatusOK && resp.Status != http.StatusAccepted {
		return result, resp.err()
	}
	if err := json.Unmarshal(resp.body, &result); err != nil {
		return result, fmt.Errorf("could not decode the response: %w", err)
	}
	return result, nil
}
