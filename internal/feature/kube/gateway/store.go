package gateway

import (
	"fmt"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"sync/atomic"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// leasesPath is the API path of the Leases in a namespace.
const leasesPath = "/apis/coordination.k8s.io/v1/namespaces/%s/leases"

// maxLeaseBody is the size limit of a Lease, in bytes.
const maxLeaseBody = 1 << 20

// forwardStore adds the requests of the consensus store to a gateway: reading, watching and replacing the Lease named
// scope, and reading the objects in which a Patroni cluster of that name keeps its state. Their bodies are forwarded
// unchanged, because none of them can affect a pod.
func (g *gateway) forwardStore(mux *http.ServeMux, scope string) {
	server, err := url.Parse(g.api.Connection.Server)
	if err != nil {
		return // all other requests fail too
	}
	template := httputil.ReverseProxy{
		Transport: g.api.Connection.HTTP.Transport, FlushInterval: -1,
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(server)
			r.Out.Header = http.Header{"Accept": {kubeapi.ContentJSON}, "Content-Type": {kubeapi.ContentJSON}}
		},
	}
	forward := func(w http.ResponseWriter, r *http.Request, query url.Values) {
		var connected atomic.Bool
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
		proxy := template
		proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, err error) {
			if !connected.Load() { // the agent must be able to conclude that a write had no effect
				err = &kubeapi.StatusError{Code: kubeapi.StatusNotForwarded, Message: err.Error()}
			}
			respond(w, nil, err)
		}
		r = r.Clone(httptrace.WithClientTrace(r.Context(), trace))
		r.URL.RawQuery = query.Encode()
		r.Body = http.MaxBytesReader(w, r.Body, maxLeaseBody)
		proxy.ServeHTTP(w, r)
	}
	leases := fmt.Sprintf(leasesPath, g.api.Namespace())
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
				fmt.Sprintf("GET /api/v1/namespaces/%s/%s/%s%s", g.api.Namespace(), resource, scope, suffix))
		}
	}
	for _, pattern := range patterns {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { forward(w, r, nil) })
	}
}
