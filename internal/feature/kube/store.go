package kube

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"os"
	"sync/atomic"

	"github.com/pgha/pgha/internal/base/kubeconfig"
)

// leasesPath is the API path of the Leases in a namespace.
const leasesPath = "/apis/coordination.k8s.io/v1/namespaces/%s/leases"

// maxLeaseBody is the size limit of a Lease, in bytes.
const maxLeaseBody = 1 << 20

// Connect returns a connection for the consensus store: through the gateway if the container's environment names one,
// and otherwise as kubeconfig.Load does.
func Connect(contextName string) (kubeconfig.Connection, error) {
	socket := os.Getenv(gatewayVariable)
	if socket == "" {
		return kubeconfig.Load(contextName)
	}
	return kubeconfig.Connection{Server: "http://gateway", Namespace: os.Getenv(namespaceVariable), HTTP: &http.Client{
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		}},
	}}, nil
}

// forwardStore adds the requests of the consensus store to a gateway: reading, watching and replacing the Lease named
// scope, and reading the objects in which a Patroni cluster of that name keeps its state. Their bodies are forwarded
// unchanged, because none of them can affect a pod.
func (c *Client) forwardStore(mux *http.ServeMux, scope string) {
	server, err := url.Parse(c.base)
	if err != nil {
		return // all other requests fail too
	}
	template := httputil.ReverseProxy{
		Transport: c.http.Transport, FlushInterval: -1,
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(server)
			r.Out.Header = http.Header{"Accept": {contentJSON}, "Content-Type": {contentJSON}}
		},
	}
	forward := func(w http.ResponseWriter, r *http.Request, query url.Values) {
		var connected atomic.Bool
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
		proxy := template
		proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, err error) {
			if !connected.Load() { // the agent must be able to conclude that a write had no effect
				err = &StatusError{http.StatusFailedDependency, err.Error()}
			}
			respond(w, nil, err)
		}
		r = r.Clone(httptrace.WithClientTrace(r.Context(), trace))
		r.URL.RawQuery, r.Body = query.Encode(), http.MaxBytesReader(w, r.Body, maxLeaseBody)
		proxy.ServeHTTP(w, r)
	}
	leases := fmt.Sprintf(leasesPath, c.namespace)
	mux.HandleFunc("GET "+leases, func(w http.ResponseWriter, r *http.Request) {
		forward(w, r, url.Values{
			"watch": {"true"}, "fieldSelector": {"metadata.name=" + scope},
			"timeoutSeconds":  {r.URL.Query().Get("timeoutSeconds")},
			"resourceVersion": {"0"},
		})
	})
	patterns := []string{"GET " + leases + "/" + scope, "PUT " + leases + "/" + scope}
	for _, suffix := range []string{"", "-leader", "-config", "-sync"} {
		for _, resource := range []string{"configmaps", "endpoints"} {
			patterns = append(patterns,
				fmt.Sprintf("GET /api/v1/namespaces/%s/%s/%s%s", c.namespace, resource, scope, suffix))
		}
	}
	for _, pattern := range patterns {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { forward(w, r, nil) })
	}
}
