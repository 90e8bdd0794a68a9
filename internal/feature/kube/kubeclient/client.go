// Package kubeclient defines the Kubernetes objects, labels and annotations that members use, and the requests for
// them. The agent sends these requests to the gateway, and the gateway sends them to the API server.
package kubeclient

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// The container's environment names the gateway's socket and the pod's namespace.
const (
	gatewayVariable   = "KUBERNETES_GATEWAY_SOCKET"
	namespaceVariable = "POD_NAMESPACE"
)

// accountDir is where Kubernetes mounts the pod's service account credentials.
const accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// API paths. The placeholder is the namespace.
const (
	PodsPath         = "/api/v1/namespaces/%s/pods/"
	ClaimsPath       = "/api/v1/namespaces/%s/persistentvolumeclaims/"
	SecretsPath      = "/api/v1/namespaces/%s/secrets/" //nolint:gosec // an API path, not a credential
	StatefulSetsPath = "/apis/apps/v1/namespaces/%s/statefulsets/"
	EventsPath       = "/api/v1/namespaces/%s/events"
)

// Client requests the objects of one namespace.
type Client struct{ Connection kubeapi.Connection }

// InCluster returns a client for the current pod, which uses the gateway if the container's environment names one. It
// fails outside Kubernetes, and in a container that has neither a gateway nor a service account token.
func InCluster() (*Client, error) {
	if socket := os.Getenv(gatewayVariable); socket != "" {
		return ThroughGateway(socket, os.Getenv(namespaceVariable)), nil
	}
	return WithAccount(accountDir)
}

// Connect returns a connection for the consensus store: through the gateway if the container's environment names one,
// and otherwise as kubeapi.Load does.
func Connect(contextName string) (kubeapi.Connection, error) {
	if socket := os.Getenv(gatewayVariable); socket != "" {
		return ThroughGateway(socket, os.Getenv(namespaceVariable)).Connection, nil
	}
	return kubeapi.Load(contextName)
}

// ThroughGateway returns a client that has no token and sends its requests to the Unix socket of a gateway.
func ThroughGateway(socket, namespace string) *Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}
	return &Client{kubeapi.Connection{
		Server:    "http://gateway",
		Namespace: namespace,
		HTTP:      &http.Client{Transport: &http.Transport{DialContext: dial}},
	}}
}

// WithAccount returns a client that reads the service account's credentials from the directory account.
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
	connection, err := kubeapi.WithToken("https://"+net.JoinHostPort(host, port), strings.TrimSpace(string(namespace)),
		filepath.Join(account, "ca.crt"), filepath.Join(account, "token"))
	if err != nil {
		return nil, err
	}
	return &Client{connection}, nil
}

// Namespace returns the namespace of all requests.
func (c *Client) Namespace() string { return c.Connection.Namespace }

// Call sends one request for the object name in one of the API paths. in and out may be nil.
func (c *Client) Call(ctx context.Context, method, path, name, contentType string, in, out any) error {
	return c.Connection.Call(ctx, method, fmt.Sprintf(path, c.Namespace())+name, contentType, in, out)
}
