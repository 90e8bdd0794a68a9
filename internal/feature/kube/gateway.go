package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"

	"github.com/pgha/pgha/internal/feature/kube/report"
)

// RBAC cannot limit a patch to labels: a token that may label a pod may also replace its image. The token therefore
// stays in a container of its own, which runs the gateway, and the agent sends its requests to the gateway's socket.

// gatewayVariable names the gateway's socket in the agent's container, and namespaceVariable the pod's namespace.
const (
	gatewayVariable   = "KUBERNETES_GATEWAY_SOCKET"
	namespaceVariable = "POD_NAMESPACE"
)

// maxGatewayBody is the size limit of a request, in bytes. The largest one is a status.
const maxGatewayBody = 32 << 10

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
// It also reads claims, enlarges those of its own pod, and annotates it with status and version. If lease is not
// empty, it also forwards the requests of the consensus store for the Lease with that name.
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
		if key != report.StatusAnnotation && key != versionAnnotation || name != c.pod {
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
		Message        string
		InvolvedObject struct{ Name string }
	}
	if err := bodyDecoder(r).Decode(&event); err != nil || !objectName.MatchString(event.InvolvedObject.Name) {
		return refuse("an Event without the name of a pod")
	}
	return c.CreateEvent(r.Context(), event.InvolvedObject.Name, event.Message)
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
