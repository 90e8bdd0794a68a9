// Package kubetest is a fake Kubernetes API server for unit tests. `make kube` tests with a real cluster.
package kubetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// Server holds the objects of the namespace db. Lock it to use its fields while requests are running.
type Server struct {
	sync.Mutex
	Objects map[string]map[string]any // by path
	Version int                       // counts the patches
	Down    bool
	Denied  string   // the name of an object that the Role does not include
	Events  []string // their messages
	Deleted []string
}

// RoundTrip implements http.RoundTripper.
func (s *Server) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.Lock()
	defer s.Unlock()
	if s.Down {
		return nil, errors.New("connection refused")
	}
	s.serve(w, r)
	return w.Result(), nil
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	var body map[string]any
	if r.Body != nil {
		_ = json.NewDecoder(r.Body).Decode(&body)
	}
	object := s.Objects[r.URL.Path]
	fail := func(code int, message string) {
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(map[string]any{"message": message})
	}
	if object == nil && r.Header.Get("Content-Type") == kubeapi.ContentApply {
		object = map[string]any{}
		s.Objects[r.URL.Path] = object
	}
	switch {
	case r.Method == http.MethodPost:
		if reason := validateEvent(body); reason != "" {
			fail(http.StatusUnprocessableEntity, reason)
			return
		}
		s.Events = append(s.Events, body["message"].(string))
		return
	case filepath.Base(r.URL.Path) == s.Denied:
		fail(http.StatusForbidden, r.URL.Path+" is forbidden")
		return
	case object == nil:
		fail(http.StatusNotFound, r.URL.Path+" not found")
		return
	case r.Method == http.MethodDelete:
		delete(s.Objects, r.URL.Path)
		s.Deleted = append(s.Deleted, filepath.Base(r.URL.Path))
		return
	case r.Method == http.MethodPatch:
		meta, _ := body["metadata"].(map[string]any)
		if v, ok := meta["resourceVersion"]; ok && v != object["metadata"].(map[string]any)["resourceVersion"] {
			fail(http.StatusConflict, "the object has been modified")
			return
		}
		Merge(object, body)
		s.Version++
		object["metadata"].(map[string]any)["resourceVersion"] = fmt.Sprint(s.Version)
	}
	_ = json.NewEncoder(w).Encode(object)
}

var generateNamePattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*-?$`)

// validateEvent returns the reason for which a real API server would reject an Event, or "".
func validateEvent(body map[string]any) string {
	meta, _ := body["metadata"].(map[string]any)
	note, _ := body["message"].(string)
	if name, _ := meta["generateName"].(string); !generateNamePattern.MatchString(name) {
		return "metadata.generateName: " + name
	}
	if note == "" || len(note) > 1024 {
		return fmt.Sprintf("message: %d bytes", len(note))
	}
	for _, field := range []string{"eventTime", "type", "reason", "action", "reportingComponent", "reportingInstance"} {
		if v, _ := body[field].(string); v == "" || len(v) > 128 {
			return field + ": " + v
		}
	}
	return ""
}

// Merge applies a JSON Merge patch, in which null removes a key.
func Merge(into, change map[string]any) {
	for k, v := range change {
		inner, isMap := v.(map[string]any)
		have, _ := into[k].(map[string]any)
		switch {
		case v == nil:
			delete(into, k)
		case isMap && have != nil:
			Merge(have, inner)
		default:
			into[k] = v
		}
	}
}

// AddPod creates or replaces a pod. role may be empty.
func (s *Server) AddPod(name, role, revision string) {
	labels := map[string]any{kubeclient.RevisionLabel: revision}
	if role != "" {
		labels["role"] = role
	}
	s.Lock()
	defer s.Unlock()
	s.Objects["/api/v1/namespaces/db/pods/"+name] = map[string]any{
		"metadata": map[string]any{"name": name, "uid": "uid-" + name, "labels": labels},
	}
}

// Roles returns the role labels of all pods.
func (s *Server) Roles() string {
	s.Lock()
	defer s.Unlock()
	var out []string
	for path, o := range s.Objects {
		if strings.Contains(path, "/pods/") {
			role, _ := o["metadata"].(map[string]any)["labels"].(map[string]any)["role"].(string)
			out = append(out, filepath.Base(path)+"="+role)
		}
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

// SetRevision creates or replaces the StatefulSet pg, which has three replicas.
func (s *Server) SetRevision(revision string) {
	s.Lock()
	defer s.Unlock()
	s.Objects["/apis/apps/v1/namespaces/db/statefulsets/pg"] = map[string]any{
		"metadata": map[string]any{"generation": 2}, "spec": map[string]any{"replicas": 3},
		"status": map[string]any{"observedGeneration": 2, "updateRevision": revision},
	}
}

// New returns an empty server and a client for it.
func New() (*Server, *kubeclient.Client) {
	s := &Server{Objects: map[string]map[string]any{}}
	connection := kubeapi.Connection{Server: "https://api", Namespace: "db", HTTP: &http.Client{Transport: s}}
	return s, &kubeclient.Client{Connection: connection}
}

// SetMetadata merges metadata into that of a pod.
func (s *Server) SetMetadata(pod string, metadata map[string]any) {
	Merge(s.Objects["/api/v1/namespaces/db/pods/"+pod], map[string]any{"metadata": metadata})
}

// SetClaim creates or replaces a PersistentVolumeClaim.
func (s *Server) SetClaim(name, requested, capacity string) {
	type object = map[string]any
	s.Objects["/api/v1/namespaces/db/persistentvolumeclaims/"+name] = object{
		"metadata": object{}, "status": object{"capacity": object{"storage": capacity}},
		"spec": object{"resources": object{"requests": object{"storage": requested}}},
	}
}

// SetPolicy replaces the StatefulSet pg by one with this policy.
func (s *Server) SetPolicy(t *testing.T, policy kubeclient.VolumePolicy) {
	t.Helper()
	text, err := json.Marshal([]kubeclient.VolumePolicy{policy})
	if err != nil {
		t.Fatal(err)
	}
	s.SetRevision("1")
	annotations := map[string]any{kubeclient.VolumesAnnotation: string(text)}
	Merge(s.Objects["/apis/apps/v1/namespaces/db/statefulsets/pg"],
		map[string]any{"metadata": map[string]any{"annotations": annotations}})
}
