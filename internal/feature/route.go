package feature

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

// responseMargin is how long after its Timeout a Route may still send its response.
const responseMargin = 10 * time.Second

// Server is the part of restapi.Server that features use. The methods are described there.
type Server interface {
	Mount(route api.Route)
	RedirectBrowsers(target string)
	SetAccounts(list func() map[string]account.Account)
	OnChange(record func(api.Change))

	SetUsage(u *api.Usage)
	Usage() *api.Usage

	HasLocalBalancer() bool
	SetDraining(draining bool)
	AwaitBalancers(ctx context.Context, done func(api.BalancerUsage) bool) api.BalancerUsage
}

// NoBody is the request type of a Route that ignores the body, and the response type of one without a result.
type NoBody struct{}

// Route is an endpoint of the REST API whose request and response are JSON. The server limits the size of the body.
// Other members request it with Call, and commands with admin.Get and admin.Post.
type Route[Request, Response any] struct {
	Method, Path string
	Access       api.Access
	// Role and Action are as in api.Route.
	Role   account.Role
	Action string
	// Timeout, if set, limits the context of the request and replaces the server's deadlines.
	Timeout time.Duration
	// Strict rejects unknown fields, and includes the decoder's error in the response. Do not set it if the body can
	// contain secrets.
	Strict bool
	// Serve returns the response. An error has the status 503, unless it comes from Refuse.
	Serve func(r *http.Request, body Request) (Response, error)
}

// Get returns the Route that responds to GET with the result of serve.
func Get[Response any](
	path string, access api.Access, serve func(context.Context) Response,
) Route[NoBody, Response] {
	return Route[NoBody, Response]{
		Method: http.MethodGet, Path: path, Access: access,
		Serve: func(r *http.Request, _ NoBody) (Response, error) { return serve(r.Context()), nil },
	}
}

// For returns the route with the least role that a named account needs.
func (route Route[Request, Response]) For(role account.Role) Route[Request, Response] {
	route.Role = role
	return route
}

// Mount adds the route to the REST API.
func (route Route[Request, Response]) Mount(host *Host) {
	mounted := api.Route{Path: route.Path, Role: route.Role, Action: route.Action, Handler: route}
	if route.Method == http.MethodGet {
		mounted.Get = route.Access
	} else {
		mounted.Change = route.Access
	}
	host.REST.Mount(mounted)
}

// ServeHTTP implements http.Handler. It does not check the access level.
func (route Route[Request, Response]) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response, err := route.respond(w, r)
	if refusal, ok := errors.AsType[*refusalError](err); ok {
		api.WriteFailure(w, refusal.status, refusal.code, err)
	} else if err != nil {
		api.WriteFailure(w, http.StatusServiceUnavailable, "unavailable", err)
	} else {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(response) // fails only if the client has disconnected
	}
}

func (route Route[Request, Response]) respond(w http.ResponseWriter, r *http.Request) (none Response, _ error) {
	if r.Method != route.Method || r.URL.Path != route.Path {
		return none, Refuse(http.StatusNotFound, "not_found",
			fmt.Errorf("%w: %s %s", errNoEndpoint, r.Method, r.URL.Path))
	}
	body, err := route.decode(r.Body)
	if err != nil {
		return none, BadRequest(err)
	}
	if route.Timeout > 0 {
		control, until := http.NewResponseController(w), time.Now().Add(route.Timeout+responseMargin)
		_, _ = control.SetReadDeadline(until), control.SetWriteDeadline(until) // the server's limits remain otherwise
		ctx, cancel := context.WithTimeout(r.Context(), route.Timeout)
		defer cancel()
		r = r.WithContext(ctx)
	}
	return route.Serve(r, body)
}

func (route Route[Request, Response]) decode(r io.Reader) (body Request, _ error) {
	if _, ignored := any(body).(NoBody); ignored {
		return body, nil
	}
	decoder := json.NewDecoder(r)
	if route.Strict {
		decoder.DisallowUnknownFields()
	}
	switch err := decoder.Decode(&body); {
	case err == nil:
		return body, nil
	case route.Strict:
		return body, fmt.Errorf("could not decode the request: %w", err)
	}
	return body, errors.New("could not decode the request")
}

type refusalError struct {
	error
	status int
	code   string
}

func (e *refusalError) Unwrap() error { return e.error }

// Refuse returns an error with which a Route responds with an HTTP status and an error code.
func Refuse(status int, code string, err error) error { return &refusalError{err, status, code} }

// BadRequest is Refuse with the status 400.
func BadRequest(err error) error { return Refuse(http.StatusBadRequest, "bad_request", err) }

// RemoteError is the error with which the Route of another member has responded. errhint.Of returns its hint.
type RemoteError struct{ Message string }

func (e *RemoteError) Error() string { return e.Message }

// Call requests a Route of an agent, with credentials. body may be nil.
func Call[Response any](
	ctx context.Context, agents *client.Client, method string, to client.Target, path string, body any,
) (result Response, _ error) {
	response, err := agents.DoAuthorized(ctx, method, to, path, body)
	if err != nil {
		return result, err
	}
	if !response.OK() {
		if failure := api.ParseFailure(response.Body); failure.Message != "" {
			return result, errhint.With(&RemoteError{failure.Message}, "%s", failure.Hint)
		}
		return result, response.Err()
	}
	// the decoder's error may quote a secret
	if len(response.Body) > 0 && json.Unmarshal(response.Body, &result) != nil {
		return result, errors.New("could not decode the response")
	}
	return result, nil
}
