// Package kube integrates the agent with Kubernetes. It labels pods with their roles, publishes problems as Events,
// maintains the proxies' Service and performs rolling updates. Failover never waits for this package: while the API
// server is down, these updates are delayed and PostgreSQL remains available.
//
// client-go provides TLS and credentials (package kubeconfig). Its typed clients are not used, because they are larger
// than the rest of the agent and retry requests implicitly.
package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/kubeconfig"
)

// accountDir is where Kubernetes mounts the pod's service account credentials.
const accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// requestTimeout limits one request. Callers retry.
const requestTimeout = 3 * time.Second

// Client calls the API server as the pod's service account.
type Client struct {
	base       string // https://host:port
	namespace  string
	pod        string // name of the local pod; only a gateway needs it
	http       *http.Client
	reconciler *SecretReconciler // set only in a gateway
}

// InCluster returns a client for the current pod, which uses the gateway if the container's environment names one. It
// fails outside Kubernetes, and in a container that has neither a gateway nor a service account token.
func InCluster() (*Client, error) {
	if socket := os.Getenv(gatewayVariable); socket != "" {
		return ThroughGateway(socket, os.Getenv(namespaceVariable)), nil
	}
	return WithAccount(accountDir)
}

// WithAccount is like InCluster but reads the credentials from the directory account.
func WithAccount(account string) (*Client, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New(
			"not running in a Kubernetes pod: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set",
		)
	}
	namespace, err := os.ReadFile(filepath.Join(account, "namespace"))
	if err != nil {
		return nil, fmt.Errorf("could not read the service account (set automountServiceAccountToken): %w", err)
	}
	connection, err := kubeconfig.WithToken("https://"+net.JoinHostPort(host, port),
		strings.TrimSpace(string(namespace)),
		filepath.Join(account, "ca.crt"), filepath.Join(account, "token"))
	if err != nil {
		return nil, err
	}
	pod, _ := os.Hostname() // without it, a gateway refuses to enlarge any claim
	connection.HTTP.Timeout = requestTimeout
	return &Client{base: connection.Server, pod: pod, namespace: connection.Namespace, http: connection.HTTP}, nil
}

// StatusError is an error response from the API server.
type StatusError struct {
	Code    int
	Message string
}

func (e *StatusError) Error() string {
	if e.Code == http.StatusForbidden {
		return e.Message + " (grant this permission in the Role, or set the Helm value rbac.create=true)"
	}
	return fmt.Sprintf("%s (%d)", e.Message, e.Code)
}

func isStatus(err error, code int) bool {
	var s *StatusError
	return errors.As(err, &s) && s.Code == code
}

const (
	contentJSON       = "application/json"
	contentApply      = "application/apply-patch+yaml"
	contentMergePatch = "application/merge-patch+json"
)

// API paths. The placeholder is the namespace.
const (
	podsPath         = "/api/v1/namespaces/%s/pods/"
	secretsPath      = "/api/v1/namespaces/%s/secrets/" //nolint:gosec // an API path, not a credential
	statefulSetsPath = "/apis/apps/v1/namespaces/%s/statefulsets/"
	eventsPath       = "/api/v1/namespaces/%s/events"
)

// call sends one request. body and out may be nil.
func (c *Client) call(ctx context.Context, method, path, name, contentType string, body, out any) error {
	var payload io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return err
		}
		payload = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.base+fmt.Sprintf(path, c.namespace)+name, payload) //nolint:gosec // the host is fixed
	if err != nil {
		return err
	}
	req.Header.Set("Accept", contentJSON)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := c.http.Do(req) //nolint:gosec // the host is fixed
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode >= http.StatusMultipleChoices {
		failure := struct {
			Message string `json:"message"`
		}{resp.Status}
		_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<16)).Decode(&failure) // a proxy may return plain text
		return &StatusError{resp.StatusCode, failure.Message}
	}
	if out == nil {
		_, err = io.Copy(io.Discard, resp.Body) // allows the connection to be reused
		return err
	}
	return json.NewDecoder(resp.Body).Decode(out)
}
