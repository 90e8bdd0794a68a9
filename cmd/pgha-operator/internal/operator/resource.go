package operator

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	serverjson "k8s.io/apimachinery/pkg/util/json"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pgha/pgha/internal/api/kube/report"
)

const (
	apiVersion = "pgha.github.io/v1alpha1"
	kind       = "PghaCluster"
	finalizer  = "pgha.github.io/objects"
	// manager is the operator's name as a field manager, in Events and in managedByLabel.
	manager = "pgha-operator"
)

// Labels and annotations that the chart sets.
const (
	managedByLabel = "app.kubernetes.io/managed-by"
	instanceLabel  = "app.kubernetes.io/instance"
	componentLabel = "app.kubernetes.io/component"
	clusterLabel   = "pgha/cluster"
	keepAnnotation = "helm.sh/resource-policy"
	hookAnnotation = "helm.sh/hook"
)

const (
	// resourceLabel on each applied object names its resource. The backup claim lacks instanceLabel on purpose.
	resourceLabel = "pgha/resource"
	// appliedAnnotation on the members' StatefulSets holds a revision. The status has a copy, but that is lost when a
	// resource is restored from a backup.
	appliedAnnotation = "pgha/applied"
	// restartAnnotation on a resource is copied to the members' pod template, so that the leader replaces the pods.
	restartAnnotation = "pgha/restart"
)

// revision describes how a cluster's objects were rendered.
type revision struct {
	// Spec identifies the resource and its generation, and Chart the content of the chart.
	Spec  string `json:"spec"`
	Chart string `json:"chart"`
	Image image  `json:"image"`
	// Default is the operator's default image when the cluster was created. It supplies what spec.image leaves out.
	Default image  `json:"default"`
	Restart string `json:"restart,omitempty"`
	// Restarts holds hashes of the last values of Restart, so that reverting a commit in Git does not repeat one.
	Restarts string `json:"restarts,omitempty"`
}

type image struct {
	Repository string `json:"repository"`
	Tag        string `json:"tag"`
}

// status is the status of a resource. test/kube/testdata/operator/crd.yaml has its schema.
type status struct {
	ObservedGeneration int64              `json:"observedGeneration,omitempty"`
	Conditions         []metav1.Condition `json:"conditions,omitempty"`
	Members            string             `json:"members,omitempty"`
	Image              string             `json:"image,omitempty"`
	// Replicas and Selector describe the pods of the main set, for the scale subresource.
	Replicas int32  `json:"replicas,omitempty"`
	Selector string `json:"selector,omitempty"`
	// Name is the prefix of the objects' names, and Lease the name of the consensus store if that is a Lease. A
	// deletion needs both after the StatefulSets are gone.
	Name  string `json:"name,omitempty"`
	Lease string `json:"lease,omitempty"`
	// Applied is the last value of appliedAnnotation.
	Applied string `json:"applied,omitempty"`
	report.Cluster
}

// cluster is a resource with its StatefulSets, as read at the start of a reconciliation.
type cluster struct {
	*unstructured.Unstructured
	// values is the spec without deletionPolicy. Numbers are float64, as when Helm reads a file.
	values         map[string]any
	deletionPolicy any
	status         status
	sets           []appsv1.StatefulSet
	// weight is that of the spec, and missing describes the applied objects that no longer exist.
	weight  int
	missing []string
}

func newResource() *unstructured.Unstructured { return newObject(apiVersion, kind) }

func newObject(apiVersion, kind string) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{"apiVersion": apiVersion, "kind": kind}}
}

func decode(resource *unstructured.Unstructured) (*cluster, error) {
	c := &cluster{Unstructured: resource, values: map[string]any{}}
	if err := convert(resource.Object, &struct{ Spec, Status any }{&c.values, &c.status}); err != nil {
		return nil, fmt.Errorf("could not decode the resource: %w", err)
	}
	c.deletionPolicy = c.values["deletionPolicy"]
	delete(c.values, "deletionPolicy")
	return c, nil
}

// decodeAsServer is like convert, but matches keys case-sensitively, as the API server and the templates do. Otherwise
// a harmless roleref could hide the roleRef that takes effect.
func decodeAsServer(from, to any) error {
	text, err := json.Marshal(from)
	if err != nil {
		return err
	}
	return serverjson.Unmarshal(text, to)
}

// convert copies from to another type through its JSON form. To check a spec or a rendered object, use decodeAsServer.
func convert(from, to any) error {
	text, err := json.Marshal(from)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, to)
}

// objects selects the objects that the operator has applied for c.
func (c *cluster) objects() []client.ListOption {
	return []client.ListOption{client.InNamespace(c.GetNamespace()), client.MatchingLabels{resourceLabel: c.GetName()}}
}

// pods selects the pods of c.
func (c *cluster) pods() []client.ListOption {
	return []client.ListOption{
		client.InNamespace(c.GetNamespace()),
		client.MatchingLabels{managedByLabel: manager, instanceLabel: c.GetName()},
	}
}

// setsOf returns the StatefulSets of a component of the chart, such as "member".
func (c *cluster) setsOf(component string) (sets []*appsv1.StatefulSet) {
	for i := range c.sets {
		if c.sets[i].Labels[componentLabel] == component {
			sets = append(sets, &c.sets[i])
		}
	}
	return sets
}

// mainSet returns the StatefulSet of the top-level members, or nil.
func (c *cluster) mainSet() *appsv1.StatefulSet {
	for _, set := range c.setsOf("member") {
		if set.Name == set.Labels[clusterLabel] {
			return set
		}
	}
	return nil
}

// appliedText returns the revision that is in effect as JSON, or "" for a new cluster.
func (c *cluster) appliedText() string {
	if set := c.mainSet(); set != nil {
		return set.Annotations[appliedAnnotation]
	}
	return c.status.Applied
}

func (c *cluster) applied() (last revision) {
	_ = json.Unmarshal([]byte(c.appliedText()), &last) // an invalid value counts as none
	return last
}

// agentActions returns the actions that the agents carry out.
func agentActions() []string {
	return []string{report.Switchover, report.Backup, report.AcceptRestore, report.AbandonRestore}
}

// requests returns the requests for the agents. One that was passed on before keeps its time.
func (c *cluster) requests() []report.Request {
	var known []report.Request
	if set := c.mainSet(); set != nil {
		_ = json.Unmarshal([]byte(set.Annotations[report.RequestsAnnotation]), &known) // missing at first
	}
	annotations, requests := c.GetAnnotations(), []report.Request{}
	arguments := map[string]string{report.Switchover: "pgha/switchover-candidate", report.Backup: "pgha/backup-type"}
	for _, action := range agentActions() {
		key := "pgha/" + action
		r := report.Request{
			Action: action, ID: annotations[key], Argument: annotations[arguments[action]], Time: c.annotatedAt(key),
		}
		i := slices.IndexFunc(known, func(k report.Request) bool { return k.Action == action && k.ID == r.ID })
		if i >= 0 {
			r.Time = known[i].Time
		}
		if r.ID != "" {
			requests = append(requests, r)
		}
	}
	return requests
}

// annotatedAt returns when the client that owns an annotation last changed the resource, which is the best evidence
// if the operator was down in between.
func (c *cluster) annotatedAt(key string) time.Time {
	for _, entry := range c.GetManagedFields() {
		if entry.Time != nil && entry.FieldsV1 != nil &&
			strings.Contains(entry.FieldsV1.GetRawString(), `"f:`+key+`"`) {
			return entry.Time.UTC()
		}
	}
	return time.Now().UTC().Truncate(time.Second)
}
