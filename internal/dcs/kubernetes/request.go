package kubernetes

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
)

// requestTimeout limits one request, so that the next one can use a new connection while the lease still lasts.
const requestTimeout = 3 * time.Second

// notForwarded is the status with which the gateway in package kube reports that it could not reach the API server.
const notForwarded = http.StatusFailedDependency

// maxResponse is the size limit of one object, in bytes.
const maxResponse = 4 << 20

// statusError is an error response of the API server.
type statusError struct {
	Code    int    `json:"code"`
	Message string `json:"message"`
}

func (e *statusError) Error() string {
	if e.Code == http.StatusForbidden {
		return e.Message + " (if a permission is missing, grant it in the Role, or set the Helm value rbac.create=true)"
	}
	return fmt.Sprintf("%s (%d)", e.Message, e.Code)
}

// Is classifies the response. A client error means that the request had no effect; a server error may follow a write.
func (e *statusError) Is(target error) bool {
	switch target {
	case dcs.ErrUnavailable:
		return e.Code >= http.StatusBadRequest && e.Code < http.StatusInternalServerError &&
			e.Code != http.StatusRequestTimeout
	case document.ErrRefused:
		return e.Code != notForwarded && e.Is(dcs.ErrUnavailable)
	case dcs.ErrAuth:
		return e.Code == http.StatusUnauthorized || e.Code == http.StatusForbidden
	}
	return false
}

// send sends one request and returns a successful response. The error wraps dcs.ErrUnavailable if the request certainly
// had no effect.
func (t *Transport) send(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	r, err := http.NewRequestWithContext(ctx, method, t.opts.Server+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	}
	r.Header.Set("Accept", "application/json")
	r.Header.Set("Content-Type", "application/json")
	response, err := t.opts.HTTP.Do(r)
	if err != nil {
		t.opts.HTTP.CloseIdleConnections() // they probably lead to the same unresponsive server
	}
	switch {
	case err != nil && !connected.Load():
		return nil, fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	case err != nil:
		return nil, err
	case response.StatusCode < http.StatusMultipleChoices:
		return response, nil
	}
	defer func() { _ = response.Body.Close() }()
	status := &statusError{Message: response.Status}
	_ = json.NewDecoder(io.LimitReader(response.Body, 1<<16)).Decode(status) // a proxy may return plain text
	status.Code = response.StatusCode
	return nil, status
}

// call sends in, which may be nil, and decodes the response into out.
func (t *Transport) call(ctx context.Context, method, path string, in, out any) (err error) {
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := t.send(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if body, err = io.ReadAll(io.LimitReader(response.Body, maxResponse)); err != nil {
		return err
	}
	return json.Unmarshal(body, out)
}

// get reads an object, and reports whether it exists.
func (t *Transport) get(ctx context.Context, path string, out any) (found bool, err error) {
	err = t.call(ctx, http.MethodGet, path, nil, out)
	if status, ok := errors.AsType[*statusError](err); ok && status.Code == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}
