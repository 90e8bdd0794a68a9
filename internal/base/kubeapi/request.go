package kubeapi

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// The content types of requests.
const (
	ContentJSON       = "application/json"
	ContentApply      = "application/apply-patch+yaml"
	ContentMergePatch = "application/merge-patch+json"
)

// requestTimeout limits one call, so that the next one can use a new connection while a leader lease still lasts.
const requestTimeout = 3 * time.Second

// The size limits of an object and of an error response, in bytes.
const (
	maxObjectSize = 4 << 20
	maxStatusSize = 64 << 10
)

// Call sends in as JSON, and decodes the response into out. Both may be nil. It fails like Send, and times out after
// three seconds.
func (c Connection) Call(ctx context.Context, method, path, contentType string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := c.Send(ctx, method, path, contentType, in)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxObjectSize))
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(body, out)
}

// Send sends one request, and returns its successful response. It never repeats a write. The error is a *StatusError if
// the server has responded, and an *UnsentError if the request cannot have reached it.
func (c Connection) Send(ctx context.Context, method, path, contentType string, in any) (*http.Response, error) {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	request, err := c.newRequest(ctx, method, path, contentType, in)
	if err != nil {
		return nil, &UnsentError{err}
	}
	response, err := c.HTTP.Do(request)
	if err != nil {
		c.HTTP.CloseIdleConnections() // they probably lead to the same unresponsive server
		if !connected.Load() {
			return nil, &UnsentError{err}
		}
		return nil, err
	}
	if response.StatusCode < http.StatusMultipleChoices {
		return response, nil
	}
	defer func() { _ = response.Body.Close() }()
	status := metav1.Status{Message: response.Status}
	_ = json.NewDecoder(io.LimitReader(response.Body, maxStatusSize)).Decode(&status) // a proxy may return plain text
	return nil, &StatusError{Code: response.StatusCode, Message: status.Message}
}

func (c Connection) newRequest(ctx context.Context, method, path, contentType string, in any) (*http.Request, error) {
	var body io.Reader
	if in != nil {
		encoded, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(encoded)
	}
	request, err := http.NewRequestWithContext(ctx, method, c.Server+path, body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept", ContentJSON)
	if contentType != "" {
		request.Header.Set("Content-Type", contentType)
	}
	return request, nil
}
