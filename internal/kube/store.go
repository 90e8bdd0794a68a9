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

	"github.com/pgha/pgha/internal/kubeconfig"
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

// forwardStore adds the requests of the consensus store to a gateway: reading, watching and replacing Leases, and
// reading the objects in which Patroni keeps its lock. They are forwarded unchanged, because none of them can affect a
// pod and RBAC limits them to the cluster's own objects.
func (c *Client) forwardStore(mux *http.ServeMux) {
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
	for _, pattern := range []string{
		"GET " + leasesPath, "GET " + leasesPath + "/{name}", "PUT " + leasesPath + "/{name}",
		"GET /api/v1/namespaces/%s/configmaps/{name}", "GET /api/v1/namespaces/%s/endpoints/{name}",
	} {
		mux.HandleFunc(fmt.Sprintf(pattern, c.namespace), func(w http.ResponseWriter, r *http.Request) {
			if name := r.PathValue("name"); name != "" && !objectName.MatchString(name) {
				respond(w, nil, refuse("the name %q", name))
				return
			}
			var connected atomic.Bool
			trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
			proxy := template
			proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, err error) {
				if !connected.Load() { // the agent must be able to conclude that a write had no effect
					err = &StatusError{http.StatusFailedDependency, err.Error()}
				}
				respond(w, nil, err)
			}
			r.Body = http.MaxBytesReader(w, r.Body, maxLeaseBody)
			proxy.ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
		})
	}
}
