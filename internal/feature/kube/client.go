// Package kube integrates the agent with Kubernetes. It labels pods with their roles, publishes problems as Events,
// maintains the proxies' Service and performs rolling updates. Failover never waits for this package: while the API
// server is down, these updates are delayed and PostgreSQL remains available.
//
// client-go provides TLS and credentials (package kubeconfig). Its typed clients are not used, because they are larger
// than the rest of the agent and retry requests implicitly.
package kube

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/kubeconfig"
)

// accountDir is where Kubernetes mounts the pod's service account credentials.
const accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

const (
	// requestTimeout limits one request. Callers retry.
	requestTimeout = 3 * time.Second
	// lookupTimeout limits how long an API server that is down delays a planned stop.
	lookupTimeout = time.Second
)

// Client calls the API server as the pod's service account.
type Client struct {
	base       string // https://host:port
	namespace  string
	pod        string // name of the local pod; only a gateway needs it
	http       *http.Client
	reconciler *SecretReconciler // set only in a gateway
}

// InCluster returns a client for the current pod, which uses the gateway if the container's environment names one. It
// fails outside Kubernetes, and in a container that has neither a gateway nor a service account token.
func InCluster() (*Client, error) {
	if socket := os.Getenv(gatewayVariable); socket != "" {
		return ThroughGateway(socket, os.Getenv(namespaceVariable)), nil
	}
	return WithAccount(accountDir)
}

// WithAccount is like InCluster but reads the credentials from the directory account.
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
	connection, err := kubeconfig.WithToken("https://"+net.JoinHostPort(host, port),
		strings.TrimSpace(string(namespace)),
		filepath.Join(account, "ca.crt"), filepath.Join(account, "token"))
	if err != nil {
		return nil, err
	}
	pod, _ := os.Hostname() // without it, a gateway refuses to enlarge any claim
	connection.HTTP.Timeout = requestTimeout
	return &Client{base: connection.Server, pod: pod, namespace: connection.Namespace, http: connection.HTTP}, nil
}

// StatusError is an error response from the API server.
type StatusError struct {
	Code    int
	Message string
}

func (e *StatusError) Error() string {
	if e.Code == http.StatusForbidden {
		return e.Message + " (grant this permission in the Role, or set the Helm value rbac.create=true)"
	}
	return fmt.Sprintf("%s (%d)", e.Message, e.Code)
}

func isStatus(err error, code int) bool {
	var s *StatusError
	return errors.As(err, &s) && s.Code == code
}

const (
	contentJSON       = "application/json"
	contentApply      = "application/apply-patch+yaml"
	contentMergePatch = "application/merge-patch+json"
)

// API paths. The placeholder is the namespace.
const (
	podsPath         = "/api/v1/namespaces/%s/pods/"
	secretsPath      = "/api/v1/namespaces/%s/secrets/" //nolint:gosec // an API path, not a credential
	statefulSetsPath = "/apis/apps/v1/namespaces/%s/statefulsets/"
	eventsPath       = "/api/v1/namespaces/%s/events"
)

// call sends one request. body and out may be nil.
func (c *Client) call(ctx context.Context, method, path, name, contentType string, body, out any) error {
	var payload io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return err
		}
		payload = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.base+fmt.Sprintf(path, c.namespace)+name, payload) //nolint:gosec // the host is fixed
	if err != nil {
		return err
	}
	req.Header.Set("Accept", contentJSON)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := c.http.Do(req) //nolint:gosec // the host is fixed
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode >= http.StatusMultipleChoices {
		failure := struct {
			Message string `json:"message"`
		}{resp.Status}
		_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<16)).Decode(&failure) // a proxy may return plain text
		return &StatusError{resp.StatusCode, failure.Message}
	}
	if out == nil {
		_, err = io.Copy(io.Discard, resp.Body) // allows the connection to be reused
		return err
	}
	return json.NewDecoder(resp.Body).Decode(out)
}

// revisionLabel holds the revision of the template from which Kubernetes created a pod.
const revisionLabel = "controller-revision-hash"

// etcdAnnotation on the members' StatefulSet names the StatefulSet of the bundled etcd, if there is one.
const etcdAnnotation = "pgha/etcd-statefulset"

// setsAnnotation on each of the members' StatefulSets lists all of them, separated by commas.
const setsAnnotation = "pgha/statefulsets"

// statefulSet holds the fields of the API object that this package uses.
type statefulSet struct {
	Metadata struct {
		Generation  int64             `json:"generation"`
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
	Spec struct {
		Replicas int `json:"replicas"`
		Template pod `json:"template"`
	} `json:"spec"`
	Status struct {
		Replicas           int    `json:"replicas"`
		ObservedGeneration int64  `json:"observedGeneration"`
		UpdateRevision     string `json:"updateRevision"`
		UpdatedReplicas    int    `json:"updatedReplicas"`
		AvailableReplicas  int    `json:"availableReplicas"`
	} `json:"status"`
}

// statusIsCurrent reports whether the status reflects the latest spec.
func (s statefulSet) statusIsCurrent() bool {
	return s.Status.ObservedGeneration >= s.Metadata.Generation
}

// rolledOut reports whether all pods run the current template and are available.
func (s statefulSet) rolledOut() bool {
	return s.statusIsCurrent() && min(s.Status.UpdatedReplicas, s.Status.AvailableReplicas) >= s.Spec.Replicas
}

// statefulSetOf returns the name of the StatefulSet of a pod, which is named STATEFULSET-ORDINAL.
func statefulSetOf(pod string) string { return pod[:max(0, strings.LastIndexByte(pod, '-'))] }

func (c *Client) getStatefulSet(ctx context.Context, name string) (statefulSet, error) {
	var set statefulSet
	if err := c.call(ctx, http.MethodGet, statefulSetsPath, name, "", nil, &set); err != nil {
		return set, fmt.Errorf("could not read StatefulSet %s: %w", name, err)
	}
	return set, nil
}

// podsInRole is the least number of a StatefulSet's pods that the chart's Role names.
const podsInRole = 20

// podSet is the last observed state of the pods of a StatefulSet, and of the others in its setsAnnotation.
type podSet struct {
	api  *Client
	name string
	// withSurplus adds the pods that a scale-down is removing.
	withSurplus bool

	pods     []pod             // one per replica, including pods that do not exist
	current  bool              // the revisions of all templates are known
	etcd     string            // value of etcdAnnotation
	template map[string]string // the annotations that new pods get
}

type pod struct {
	observed bool   // false if the other fields may be stale
	revision string // of its StatefulSet's current template
	Metadata struct {
		Name              string            `json:"name"`
		UID               string            `json:"uid"`
		Labels            map[string]string `json:"labels"`
		Annotations       map[string]string `json:"annotations"`
		DeletionTimestamp string            `json:"deletionTimestamp"`
	} `json:"metadata"`
	Status struct {
		PodIP string `json:"podIP"`
	} `json:"status"`
}

func (p pod) missingOrTerminating() bool {
	return p.Metadata.UID == "" || p.Metadata.DeletionTimestamp != ""
}

func (p pod) outdated() bool { return p.Metadata.Labels[revisionLabel] != p.revision }

// refresh reads the StatefulSets and, if withPods is set, each of their pods.
func (s *podSet) refresh(ctx context.Context, withPods bool) error {
	set, err := s.api.getStatefulSet(ctx, s.name)
	if err != nil {
		return err
	}
	var pods []pod
	current := true
	for name := range strings.SplitSeq(cmp.Or(set.Metadata.Annotations[setsAnnotation], s.name), ",") {
		other := set
		if name != s.name {
			// A set that is being created or removed suspends rolling updates, but not the role labels.
			other, err = s.api.getStatefulSet(ctx, name)
			if err != nil && !isStatus(err, http.StatusNotFound) {
				return err
			}
		}
		current = current && other.statusIsCurrent() && other.Status.UpdateRevision != ""
		count := other.Spec.Replicas
		if s.withSurplus && other.Status.Replicas > count { // they stop in any order
			count = max(count, podsInRole)
		}
		for i := range count {
			p := pod{revision: other.Status.UpdateRevision}
			p.Metadata.Name = fmt.Sprintf("%s-%d", name, i)
			pods = append(pods, p)
		}
	}
	s.pods = pods
	s.current = current
	s.etcd = set.Metadata.Annotations[etcdAnnotation]
	s.template = set.Spec.Template.Metadata.Annotations
	if !withPods {
		return nil
	}
	return s.forEach(func(p *pod) error { return s.api.podRequest(ctx, http.MethodGet, p, nil) })
}

func (s *podSet) names() (names []string) {
	for _, p := range s.pods {
		names = append(names, p.Metadata.Name)
	}
	return names
}

// forEach calls f concurrently for all pods.
func (s *podSet) forEach(f func(p *pod) error) error {
	errs := make([]error, len(s.pods))
	var wg sync.WaitGroup
	for i := range s.pods {
		wg.Go(func() { errs[i] = f(&s.pods[i]) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// podRequest sends a request for a pod and stores the response in p. A missing pod is not an error.
func (c *Client) podRequest(ctx context.Context, method string, p *pod, patch any) error {
	current := pod{observed: true, revision: p.revision}
	err := c.call(ctx, method, podsPath, p.Metadata.Name, contentMergePatch, patch, &current)
	if err != nil && !isStatus(err, http.StatusNotFound) {
		return fmt.Errorf("could not %s pod %s: %w", method, p.Metadata.Name, err)
	}
	current.Metadata.Name = p.Metadata.Name
	*p = current
	return nil
}

// setLabel sets a label on a pod. An empty value removes the label.
func (c *Client) setLabel(ctx context.Context, p *pod, key, value string) error {
	var v any // JSON null
	if value != "" {
		v = value
	}
	patch := map[string]any{"metadata": map[string]any{"labels": map[string]any{key: v}}}
	return c.podRequest(ctx, http.MethodPatch, p, patch)
}
