// Package kubeconfig connects to a Kubernetes API server with client-go's configuration, TLS and credentials.
//
// Requests do not go through client-go's REST client, which repeats writes and limits their rate.
package kubeconfig

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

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

// WithToken connects with a CA certificate and a token file, which is read again periodically.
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
	tlsConfig, err := rest.TLSConfigFor(config)
	if err != nil {
		return Connection{}, fmt.Errorf("could not configure TLS for the Kubernetes API server: %w", err)
	}
	pool := &http.Transport{
		TLSClientConfig:     tlsConfig,
		Proxy:               config.Proxy,
		IdleConnTimeout:     30 * time.Second,
		MaxIdleConnsPerHost: 4,
	}
	authenticated, err := rest.HTTPWrappersForConfig(config, pool)
	if err != nil {
		return Connection{}, fmt.Errorf("could not load the Kubernetes credentials: %w", err)
	}
	server, _, err := rest.DefaultServerUrlFor(config)
	if err != nil {
		return Connection{}, fmt.Errorf("invalid address of the Kubernetes API server: %w", err)
	}
	return Connection{
		Server: strings.TrimSuffix(server.String(), "/"), Namespace: cmp.Or(namespace, "default"),
		HTTP: &http.Client{Transport: transport{authenticated, pool}},
	}, nil
}

// transport closes the idle connections after a failed request, because they probably lead to the same dead server.
type transport struct {
	authenticated http.RoundTripper
	pool          *http.Transport
}

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.authenticated.RoundTrip(r)
	if err != nil {
		t.pool.CloseIdleConnections()
	}
	return response, err
}

// CloseIdleConnections is called by the method of http.Client with the same name.
func (t transport) CloseIdleConnections() { t.pool.CloseIdleConnections() }
