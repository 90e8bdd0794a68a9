// Package kubeapi sends requests to a Kubernetes API server, with client-go's configuration, TLS and credentials.
//
// It does not use client-go's REST client, which repeats writes and limits their rate, or its typed clients, which are
// larger than the rest of the agent.
package kubeapi

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// Connection is an authenticated client for one API server.
type Connection struct {
	// Server is the base URL, without a trailing slash.
	Server string
	// Namespace is that of the pod or of the kubeconfig context.
	Namespace string
	// HTTP has no timeout of its own.
	HTTP *http.Client
}

// Load uses the kubeconfig ($KUBECONFIG or ~/.kube/config) if there is one, and else the pod's service account. context
// selects a context of the kubeconfig, and may be empty.
func Load(context string) (Connection, error) {
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(clientcmd.NewDefaultClientConfigLoadingRules(),
		&clientcmd.ConfigOverrides{CurrentContext: context})
	config, err := loader.ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		err = errors.New("there is no kubeconfig and no service account token; set KUBECONFIG, or run in a pod with " +
			"automountServiceAccountToken")
	}
	if err != nil {
		return Connection{}, fmt.Errorf("could not configure the Kubernetes client: %w", err)
	}
	namespace, _, err := loader.Namespace()
	if err != nil {
		return Connection{}, fmt.Errorf("could not determine the Kubernetes namespace: %w", err)
	}
	return connect(config, namespace)
}

// WithToken connects with a CA file and a token file. Kubernetes rotates both, so the CA is read again every five
// minutes, and the token every minute.
func WithToken(server, namespace, caFile, tokenFile string) (Connection, error) {
	return connect(&rest.Config{
		Host:            server,
		BearerTokenFile: tokenFile,
		TLSClientConfig: rest.TLSClientConfig{CAFile: caFile},
	}, namespace)
}

func connect(config *rest.Config, namespace string) (Connection, error) {
	// With HTTP/1.1 a dead connection costs one request. With HTTP/2 it would block all requests for up to 45 seconds.
	config.NextProtos, config.UserAgent = []string{"http/1.1"}, "pgha"
	if config.Proxy == nil { // only the proxy-url of a kubeconfig applies, and HTTPS_PROXY does not
		config.Proxy = http.ProxyURL(nil)
	}
	authenticated, err := rest.TransportFor(config)
	if err != nil {
		return Connection{}, fmt.Errorf("could not load the Kubernetes credentials: %w", err)
	}
	server, _, err := rest.DefaultServerUrlFor(config)
	if err != nil {
		return Connection{}, fmt.Errorf("invalid address of the Kubernetes API server: %w", err)
	}
	return Connection{
		Server: strings.TrimSuffix(server.String(), "/"), Namespace: cmp.Or(namespace, "default"),
		HTTP: &http.Client{Transport: transport{authenticated}},
	}, nil
}

// transport closes the idle connections after a failed request, because they probably lead to the same dead server.
type transport struct{ authenticated http.RoundTripper }

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.authenticated.RoundTrip(r)
	if err != nil {
		t.CloseIdleConnections()
	}
	return response, err
}

// CloseIdleConnections is called by the method of http.Client with the same name.
func (t transport) CloseIdleConnections() { utilnet.CloseIdleConnectionsFor(t.authenticated) }
