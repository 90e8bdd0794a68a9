package gateway

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// maxBody is the size limit of a request, in bytes. The largest one has a role's credentials.
const maxBody = 64 << 10

// objectName excludes names that would change the path of the forwarded request.
var objectName = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]*[a-z0-9])?$`)

// gateway performs the requests of one agent. doc.go lists them.
type gateway struct {
	api       *kubeclient.Client
	pod       string // name of the local pod
	roleLabel string
	lease     string            // may be empty
	secrets   *secretReconciler // may be nil
}

// forwarder validates and performs a request for the named object. It may store the response in out.
type forwarder func(r *http.Request, name string, out *json.RawMessage) error

func (g *gateway) handler() http.Handler {
	mux := http.NewServeMux()
	handle := func(method, path string, validName *regexp.Regexp, forward forwarder) {
		pattern := method + " " + fmt.Sprintf(path, g.api.Namespace()) + "{name}"
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			name := r.PathValue("name")
			if !validName.MatchString(name) {
				respond(w, nil, refuse("the name %q", name))
				return
			}
			var out json.RawMessage
			err := forward(r, name, &out)
			respond(w, out, err)
		})
	}
	for _, path := range []string{kubeclient.PodsPath, kubeclient.StatefulSetsPath, kubeclient.ClaimsPath} {
		handle(http.MethodGet, path, objectName, func(r *http.Request, name string, out *json.RawMessage) error {
			return g.api.Call(r.Context(), http.MethodGet, path, name, "", nil, out)
		})
	}
	handle(http.MethodPatch, kubeclient.PodsPath, objectName, g.forwardLabels)
	handle(http.MethodDelete, kubeclient.PodsPath, objectName, g.forwardDeletion)
	handle(http.MethodPatch, kubeclient.ClaimsPath, objectName, g.forwardResize)
	handle(http.MethodGet, kubeclient.SecretsPath, secretName, g.forwardSecretRead)
	handle(http.MethodPatch, kubeclient.SecretsPath, secretName, g.forwardSecretPatch)
	events := fmt.Sprintf(kubeclient.EventsPath, g.api.Namespace())
	mux.HandleFunc("POST "+events, func(w http.ResponseWriter, r *http.Request) { respond(w, nil, g.forwardEvent(r)) })
	if g.lease != "" {
		g.forwardStore(mux, g.lease)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		respond(w, nil, refuse("%s %q", r.Method, r.URL.Path))
	})
	return mux
}

func bodyDecoder(r *http.Request) *json.Decoder {
	return json.NewDecoder(io.LimitReader(r.Body, maxBody))
}

// refuse does not use the status 403, whose hint names the Role.
func refuse(format string, args ...any) error {
	message := "the gateway does not allow " + fmt.Sprintf(format, args...)
	return &kubeapi.StatusError{Code: http.StatusBadRequest, Message: message}
}

// respond writes out, or err in the format of the API server.
func respond(w http.ResponseWriter, out json.RawMessage, err error) {
	w.Header().Set("Content-Type", kubeapi.ContentJSON)
	if err == nil {
		_, _ = w.Write(out) // the client has gone
		return
	}
	status, ok := errors.AsType[*kubeapi.StatusError](err)
	if !ok {
		status = &kubeapi.StatusError{Code: http.StatusBadGateway, Message: err.Error()}
	}
	w.WriteHeader(status.Code)
	_ = json.NewEncoder(w).Encode(metav1.Status{
		Status: metav1.StatusFailure, Code: int32(status.Code), Message: status.Message,
	})
}
