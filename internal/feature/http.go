package feature

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/restapi"
)

// OperationsPath is the path under which Handler serves.
const OperationsPath = "/pgha/operations"

// Handler serves the REST API of operations. The caller must authenticate every request other than GET.
//
//	GET  /pgha/operations              list all retained operations
//	GET  /pgha/operations/ID           show one
//	POST /pgha/operations              start one on this member: {"kind": "...", "params": {...}}
//	POST /pgha/operations/ID/cancel    request its cancellation
func (h *Host) Handler() http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, success int, serve func(*http.Request) (any, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			body, err := serve(r)
			if errors.Is(err, account.ErrDenied) { // in the format of the server's own refusals
				w.Header().Set(restapi.HintHeader, errhint.Of(err))
				http.Error(w, err.Error(), http.StatusForbidden)
				return
			}
			code := success
			if err != nil {
				code, body = errorResponse(err)
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(code)
			_ = json.NewEncoder(w).Encode(body) // fails only if the client has disconnected
		})
	}
	handle("GET "+OperationsPath, http.StatusOK, func(r *http.Request) (any, error) {
		records, err := h.records.List(r.Context())
		return map[string][]Record{"operations": records}, err
	})
	handle("GET "+OperationsPath+"/{id}", http.StatusOK, func(r *http.Request) (any, error) {
		id, err := ParseID(r.PathValue("id"))
		if err != nil {
			return nil, err
		}
		return h.records.Get(r.Context(), id)
	})
	handle("POST "+OperationsPath, http.StatusAccepted, func(r *http.Request) (any, error) {
		var request struct {
			Kind   string          `json:"kind"`
			Params json.RawMessage `json:"params"`
		}
		decoder := json.NewDecoder(r.Body)
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&request); err != nil {
			return nil, errorOfClass(ErrInvalid, `expected a JSON object with "kind" and optional "params": %w`, err)
		}
		restapi.DescribeChange(r.Context(), "start the operation "+request.Kind+" on $member", "")
		if err := h.permit(r.Context(), request.Kind, request.Params); err != nil {
			return nil, err
		}
		return h.Start(r.Context(), request.Kind, request.Params)
	})
	handle("POST "+OperationsPath+"/{id}/cancel", http.StatusAccepted, func(r *http.Request) (any, error) {
		id, err := ParseID(r.PathValue("id"))
		if err != nil {
			return nil, err
		}
		restapi.DescribeChange(r.Context(), fmt.Sprint("cancel operation ", id), "")
		record, err := h.records.Get(r.Context(), id)
		if err == nil {
			err = h.permit(r.Context(), record.Kind, nil)
		}
		if err != nil {
			return nil, err
		}
		return h.records.Cancel(r.Context(), id)
	})
	handle("/", 0, func(r *http.Request) (any, error) {
		return nil, fmt.Errorf("%w: %s %s", errNoEndpoint, r.Method, r.URL.Path)
	})
	return mux
}

// permit returns an error unless the actor of ctx, if any, may control an operation with these parameters.
func (h *Host) permit(ctx context.Context, kind string, params json.RawMessage) error {
	actor, ok := account.ActorOf(ctx)
	if !ok {
		return nil
	}
	allowed, needed := h.kinds[kind].OperatorParams, account.Operator
	var given map[string]json.RawMessage
	if allowed == nil || len(params) > 0 && json.Unmarshal(params, &given) != nil {
		needed = account.Administrator
	}
	for name := range given {
		if !slices.Contains(allowed, name) {
			needed = account.Administrator
		}
	}
	return actor.Require(needed)
}

var errNoEndpoint = errors.New("no such endpoint")

// ParseID parses the ID of an operation. Its error wraps ErrInvalid.
func ParseID(s string) (uint64, error) {
	id, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		return 0, errorOfClass(ErrInvalid, "operation ID %q is not a number", s)
	}
	return id, nil
}

// ErrNoSpace is wrapped by Operation.Validate if this member lacks the disk space for the operation.
var ErrNoSpace = errors.New("not enough disk space")

// CodeNoSpace is the code of ErrNoSpace in an error response.
const CodeNoSpace = "no_space"

// errorResponse returns the status and the body for err, in the format of all errors under /pgha/.
func errorResponse(err error) (int, any) {
	status, code := http.StatusServiceUnavailable, "unavailable"
	switch {
	case errors.Is(err, ErrNoSpace):
		status, code = http.StatusBadRequest, CodeNoSpace
	case errors.Is(err, ErrInvalid):
		status, code = http.StatusBadRequest, "bad_request"
	case errors.Is(err, ErrNotFound), errors.Is(err, errNoEndpoint):
		status, code = http.StatusNotFound, "not_found"
	case errors.Is(err, ErrConflict):
		status, code = http.StatusConflict, "conflict"
	case errors.Is(err, errPanic):
		status, code = http.StatusInternalServerError, "internal"
	}
	return status, map[string]any{"error": map[string]string{"code": code, "message": err.Error()}}
}
