package admin

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// requestTimeout limits requests to which an agent responds without waiting for anything.
const requestTimeout = 5 * time.Second

var errNoAddress = errors.New("the member has not published an API address")

// Response is an agent's response to a request.
type Response struct {
	Status  int    // HTTP status code; zero if there was no response
	Text    string // for display only; decisions use Outcome
	Outcome restapi.Outcome

	// ambiguous is set for a 503 without an outcome header. Patroni uses that code for several outcomes, so the
	// operation has to derive the outcome from the state of the cluster.
	ambiguous bool
	body      []byte
}

// ResponseError indicates that an agent responded, but did not carry out the request.
type ResponseError struct{ Response }

func (e *ResponseError) Error() string { return fmt.Sprintf("status %d: %s", e.Status, e.Text) }

// err returns the response as an error, with a hint if access was denied.
func (r Response) err() error {
	err := &ResponseError{r}
	if hint := restapi.RefusalHint(r.Status, r.Text); hint != "" {
		return errhint.With(err, "%s", hint)
	}
	return err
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

// getAuthorized is like sendWithin for a GET request that needs credentials.
func (c *Client) getAuthorized(
	ctx context.Context, timeout time.Duration, m cluster.Member, path string,
) (Response, error) {
	return sendWith(ctx, c.opts.Agents.DoAuthorized, timeout, m, http.MethodGet, path, nil)
}

type doFunc func(ctx context.Context, method, apiURL, path string, body any) (client.Response, error)

func sendWith(
	ctx context.Context, do doFunc, timeout time.Duration, m cluster.Member, method, path string, body any,
) (Response, error) {
	if m.APIURL == "" {
		return Response{Outcome: restapi.OutcomeFailed}, errNoAddress
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply, err := do(ctx, method, m.APIURL, path, body)
	switch {
	case notDelivered(err):
		return Response{Outcome: restapi.OutcomeFailed}, err
	case err != nil:
		return Response{Outcome: restapi.OutcomeUnknown}, err
	}
	resp := Response{Status: reply.Code, Text: reply.Text, body: reply.Body}
	if resp.Outcome = restapi.Outcome(reply.Header.Get(restapi.OutcomeHeader)); resp.Outcome == "" {
		resp.Outcome, resp.ambiguous = restapi.OutcomeOf(reply.Code), reply.Code == http.StatusServiceUnavailable
	}
	return resp, nil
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
		isOp && op.Op == "dial" || badCertificate || noHandshake
}

// getJSON sends a GET request and decodes the response into v.
func (c *Client) getJSON(ctx context.Context, m cluster.Member, path string, v any) error {
	resp, err := c.send(ctx, m, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	if resp.Status != http.StatusOK {
		return resp.err()
	}
	if err := json.Unmarshal(resp.body, v); err != nil {
		return fmt.Errorf("could not decode the response of member %s to GET %s: %w", m.Name, path, err)
	}
	return nil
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
	Member  string          `json:"member"`
	Action  Action          `json:"action"`
	OK      bool            `json:"ok"`
	Outcome restapi.Outcome `json:"outcome"`
	Status  int             `json:"status,omitempty"` // HTTP status code; zero if there was no response
	Message string          `json:"message"`
	// Err is nil if OK is true. Otherwise it is the cause, and may carry a hint.
	Err error `json:"-"`
}

// successMessages lists the outcomes that count as success for an action, each with its message.
type successMessages map[restapi.Outcome]string

// newResult converts the return values of send into a MemberResult.
func newResult(m cluster.Member, action Action, resp Response, err error, success successMessages) MemberResult {
	result := MemberResult{Member: m.Name, Action: action, Outcome: resp.Outcome, Status: resp.Status}
	if err == nil {
		if result.Message, result.OK = success[resp.Outcome]; result.OK {
			return result
		}
		err = resp.err()
	}
	result.Err, result.Message = err, fmt.Sprintf("%s of member %s: %s", action, m.Name, err)
	return result
}
