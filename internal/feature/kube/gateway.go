package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"slices"
	"sync/atomic"

	"github.com/pgha/pgha/internal/base/kubeconfig"
	"github.com/pgha/pgha/internal/feature/kube/report"
)

// RBAC cannot limit a patch to labels: a token that may label a pod may also replace its image. The token therefore
// stays in a container of its own, which runs the gateway, and the agent sends its requests to the gateway's socket.

// gatewayVariable names the gateway's socket in the agent's container, and namespaceVariable the pod's namespace.
const (
	gatewayVariable   = "KUBERNETES_GATEWAY_SOCKET"
	namespaceVariable = "POD_NAMESPACE"
)

// maxGatewayBody is the size limit of a request, in bytes. The largest one has a role's credentials.
const maxGatewayBody = 64 << 10

// objectName excludes names that would change the path of the forwarded request.
var objectName = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]*[a-z0-9])?$`)

// ThroughGateway returns a client that has no token and sends its requests to the Unix socket of a Gateway.
func ThroughGateway(socket, namespace string) *Client {
	return &Client{base: "http://gateway", namespace: namespace, http: &http.Client{
		Timeout: requestTimeout,
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		}},
	}}
}

// Gateway returns a handler that performs the requests of an agent with c's token: reading pods and StatefulSets,
// setting roleLabel and the proxies' label, deleting pods gracefully, and creating Events of pods. It builds each
// request itself from the validated fields, and refuses all others. RBAC still limits the names of the objects.
// It also reads claims, enlarges those of its own pod, and annotates it with status, heartbeat and version. If lease
// is not empty, it also forwards the requests of the consensus store for the Lease with that name.
func (c *Client) Gateway(roleLabel, lease string) http.Handler {
	mux := http.NewServeMux()
	handle := func(method, path string, serve func(r *http.Request, name string, out *json.RawMessage) error) {
		pattern := method + " " + fmt.Sprintf(path, c.namespace)
		if path != eventsPath {
			pattern += "{name}"
		}
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			var out json.RawMessage
			err := refuse("the name %q", r.PathValue("name"))
			if path == eventsPath || objectName.MatchString(r.PathValue("name")) {
				err = serve(r, r.PathValue("name"), &out)
			}
			respond(w, out, err)
		})
	}
	for _, path := range []string{podsPath, statefulSetsPath, claimsPath} {
		handle(http.MethodGet, path, func(r *http.Request, name string, out *json.RawMessage) error {
			return c.call(r.Context(), http.MethodGet, path, name, "", nil, out)
		})
	}
	handle(http.MethodPatch, podsPath, func(r *http.Request, name string, out *json.RawMessage) error {
		return c.forwardLabels(r, name, roleLabel, out)
	})
	handle(http.MethodPatch, claimsPath, c.forwardResize)
	handle(http.MethodDelete, podsPath, c.forwardDeletion)
	handle(http.MethodPost, eventsPath, c.forwardEvent)
	c.handleSecrets(mux)
	if lease != "" {
		c.forwardStore(mux, lease)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		respond(w, nil, refuse("%s %q", r.Method, r.URL.Path))
	})
	return mux
}

func (c *Client) forwardLabels(r *http.Request, name, roleLabel string, out *json.RawMessage) error {
	var patch struct {
		Metadata struct {
			Labels      map[string]*string `json:"labels,omitempty"` // null would delete all of them
			Annotations map[string]*string `json:"annotations,omitempty"`
		} `json:"metadata"`
	}
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil || len(patch.Metadata.Labels)+len(patch.Metadata.Annotations) == 0 {
		return refuse("a patch of anything but labels")
	}
	for key := range patch.Metadata.Annotations {
		own := key == report.StatusAnnotation || key == report.HeartbeatAnnotation || key == versionAnnotation
		if !own || name != c.pod {
			return refuse("a change of the annotation %q", key)
		}
	}
	for key := range patch.Metadata.Labels {
		if key != roleLabel && key != servesLabel {
			return refuse("a change of the label %q", key)
		}
	}
	return c.call(r.Context(), http.MethodPatch, podsPath, name, contentMergePatch, patch, out)
}

func (c *Client) forwardDeletion(r *http.Request, name string, _ *json.RawMessage) error {
	var options struct{ Preconditions struct{ UID string } }
	if err := bodyDecoder(r).Decode(&options); err != nil || options.Preconditions.UID == "" {
		return refuse("a deletion without the pod's UID")
	}
	return c.deletePod(r.Context(), name, options.Preconditions.UID)
}

func (c *Client) forwardEvent(r *http.Request, _ string, _ *json.RawMessage) error {
	var event struct {
		Reason, Message string
		InvolvedObject  struct{ Name string }
	}
	if err := bodyDecoder(r).Decode(&event); err != nil || !objectName.MatchString(event.InvolvedObject.Name) {
		return refuse("an Event without the name of a pod")
	}
	if !slices.Contains([]string{ReasonProblem, ReasonSwitchover, ReasonFailover}, event.Reason) {
		return refuse("an Event with the reason %q", event.Reason)
	}
	return c.CreateEvent(r.Context(), event.InvolvedObject.Name, event.Reason, event.Message)
}

func bodyDecoder(r *http.Request) *json.Decoder {
	return json.NewDecoder(io.LimitReader(r.Body, maxGatewayBody))
}

// refuse does not use the status 403, whose hint names the Role.
func refuse(format string, args ...any) error {
	return &StatusError{http.StatusBadRequest, "the gateway does not allow " + fmt.Sprintf(format, args...)}
}

// respond writes out, or err in the format of the API server.
func respond(w http.ResponseWriter, out json.RawMessage, err error) {
	w.Header().Set("Content-Type", contentJSON)
	if err == nil {
		_, _ = w.Write(out) // the client has gone
		return
	}
	status, ok := errors.AsType[*StatusError](err)
	if !ok {
		status = &StatusError{http.StatusBadGateway, err.Error()}
	}
	w.WriteHeader(status.Code)
	_ = json.NewEncoder(w).Encode(map[string]string{"message": status.Message})
}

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

// The gateway passes on requests only for Secrets that have one of these annotations, which the agent cannot set. The
// token may also read the cluster secret and the application's password, for the init container.
const (
	// roleAnnotation names the role whose credentials a Secret holds. The agent may read and write it.
	roleAnnotation = "pgha/role"
	// memberAnnotation marks the Secret with the members' passwords. The agent may write those. It cannot read that
	// Secret through the gateway, but the SecretReconciler's copy of all generated Secrets is on the agent's volume.
	memberAnnotation = "pgha/member-passwords"
)

// Keys of the Secret with the members' passwords.
const (
	KeySuperuser   = "superuser"
	KeyReplication = "standby"
	KeyRESTAPI     = "restapi"
)

// secretName is like objectName, but allows dots.
var secretName = regexp.MustCompile(`^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$`)

// secret holds the fields of a Secret that this package uses.
type secret struct {
	Metadata secretMetadata    `json:"metadata"`
	Data     map[string][]byte `json:"data"`
}

type secretMetadata struct {
	Name            string            `json:"name,omitempty"`
	ResourceVersion string            `json:"resourceVersion,omitempty"`
	Labels          map[string]string `json:"labels,omitempty"`
	Annotations     map[string]string `json:"annotations,omitempty"`
	OwnerReferences []json.RawMessage `json:"ownerReferences,omitempty"`
}

type secretPatch struct {
	Data map[string][]byte `json:"data"`
}

// MaxCASize is the size limit of the key ca.crt in a role's Secret, in bytes.
const MaxCASize = 16 << 10

// maxValueSize returns how many bytes the agent may write to a key of a role's Secret, or else of the Secret with the
// members' passwords. It is 0 for all keys but those that package passwords writes.
func maxValueSize(key string, ofRole bool) int {
	switch {
	case ofRole && slices.Contains([]string{"uri", "libpq-uri", "jdbc-uri"}, key):
		return 6 << 10
	case ofRole && key == "ca.crt":
		return MaxCASize
	case ofRole && slices.Contains([]string{keyRolePassword, "user", "username", "host", "port", "dbname", "sslmode"}, key),
		!ofRole && slices.Contains([]string{KeySuperuser, KeyReplication, KeyRESTAPI}, key):
		return 1 << 10
	}
	return 0
}

func (c *Client) getSecret(ctx context.Context, name string) (s secret, err error) {
	if err := c.call(ctx, http.MethodGet, secretsPath, name, "", nil, &s); err != nil {
		return s, fmt.Errorf("could not read Secret %s: %w", name, err)
	}
	return s, nil
}

// writeSecret gives the Secret s the metadata and the data, and creates it if necessary. It fails with the status 409
// if the data has changed since s was read. Unless origin is empty, it sets originAnnotation together with the data.
func (c *Client) writeSecret(
	ctx context.Context, s secret, metadata secretMetadata, data map[string][]byte, origin string,
) (secret, error) {
	var err error
	if read := s.Data; !hasAll(s.Metadata.Labels, metadata.Labels) ||
		!hasAll(s.Metadata.Annotations, metadata.Annotations) {
		// RBAC can limit the verb create to names only for a server-side apply. That has no precondition, so it must
		// not include the data.
		object := map[string]any{"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
		s = secret{}
		err = c.call(ctx, http.MethodPatch, secretsPath, metadata.Name+"?fieldManager=pgha&force=true", contentApply,
			object, &s)
		if err == nil && !sameData(s.Data, read) {
			err = &StatusError{http.StatusConflict, "it has been modified"}
		}
	}
	if err == nil && !sameData(s.Data, data) {
		patch := secret{secretMetadata{ResourceVersion: s.Metadata.ResourceVersion}, data}
		if origin != "" {
			patch.Metadata.Annotations = map[string]string{originAnnotation: origin}
		}
		s = secret{}
		err = c.call(ctx, http.MethodPatch, secretsPath, metadata.Name, contentMergePatch, patch, &s)
	}
	if err != nil {
		return s, fmt.Errorf("could not write Secret %s: %w", metadata.Name, err)
	}
	return s, nil
}

func hasAll(m, wanted map[string]string) bool {
	for key, value := range wanted {
		if have, found := m[key]; !found || have != value {
			return false
		}
	}
	return true
}

// RoleSecret returns the data of the Secret for a role's credentials. It fails if the Secret belongs to another role.
func (c *Client) RoleSecret(ctx context.Context, name, role string) (map[string][]byte, error) {
	s, err := c.getSecret(ctx, name)
	if isStatus(err, http.StatusForbidden) || isStatus(err, http.StatusNotFound) {
		return nil, fmt.Errorf("Secret %s is missing or not accessible: add the role to the Helm value roles", name) //nolint:staticcheck // a Kubernetes kind
	} else if err != nil {
		return nil, err
	}
	if owner := s.Metadata.Annotations[roleAnnotation]; owner != role {
		return nil, fmt.Errorf("could not use Secret %s: its annotation %s is %q, not %q",
			name, roleAnnotation, owner, role)
	}
	return s.Data, nil
}

// PatchSecret sets keys of a Secret, and leaves the others unchanged.
func (c *Client) PatchSecret(ctx context.Context, name string, data map[string][]byte) error {
	if err := c.call(ctx, http.MethodPatch, secretsPath, name, contentMergePatch, secretPatch{data}, nil); err != nil {
		return fmt.Errorf("could not update Secret %s: %w", name, err)
	}
	return nil
}

// handleSecrets adds the gateway's routes for Secrets.
func (c *Client) handleSecrets(mux *http.ServeMux) {
	for _, method := range []string{http.MethodGet, http.MethodPatch} {
		mux.HandleFunc(method+" "+fmt.Sprintf(secretsPath,
			c.namespace)+"{name}", func(w http.ResponseWriter, r *http.Request) {
			out, err := c.forwardSecret(r, r.PathValue("name"))
			respond(w, out, err)
		})
	}
}

func (c *Client) forwardSecret(r *http.Request, name string) (json.RawMessage, error) {
	if !secretName.MatchString(name) {
		return nil, refuse("the name %q", name)
	}
	read := c.getSecret
	if c.reconciler != nil {
		read = c.reconciler.read
	}
	s, err := read(r.Context(), name)
	if err != nil {
		return nil, err
	}
	ofRole := s.Metadata.Annotations[roleAnnotation] != ""
	if !ofRole && (r.Method != http.MethodPatch || s.Metadata.Annotations[memberAnnotation] == "") {
		return nil, refuse("access to Secret %s", name)
	}
	if r.Method != http.MethodPatch {
		return json.Marshal(s)
	}
	var patch secretPatch
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil || len(patch.Data) == 0 { // null would delete all keys
		return nil, refuse("a patch of anything but data")
	}
	for _, key := range slices.Sorted(maps.Keys(patch.Data)) {
		if size := len(patch.Data[key]); size == 0 || size > maxValueSize(key, ofRole) {
			return nil, refuse("a value of %d bytes for the key %q", size, key)
		}
	}
	if err := c.PatchSecret(r.Context(), name, patch.Data); err != nil {
		return nil, err
	}
	_, _ = read(r.Context(), name) // updates the copy, as the SecretReconciler also does periodically
	return nil, nil
}
