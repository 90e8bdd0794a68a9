// Package kubernetes keeps a cluster's document (package document) in an annotation of a Lease object.
package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/dcs/document"
)

// Annotation is the annotation of the Lease that holds the document.
const Annotation = "pgha/document"

// Options configures a Transport.
type Options struct {
	// Server is the base URL of the API server. HTTP must authenticate requests and must not repeat them.
	Server string
	HTTP   *http.Client
	// Namespace and Name identify the Lease. Name is the cluster's scope.
	Namespace, Name string
	// Labels are set on the Lease.
	Labels map[string]string
	// PatroniUsesEndpoints selects the kind of object that must be readable in order to look for Patroni's lock:
	// Endpoints instead of ConfigMaps. The other kind is read if RBAC allows it.
	PatroniUsesEndpoints bool
}

// Transport implements document.WatchTransport.
type Transport struct {
	opts Options
	api  kubeapi.Connection
}

var _ document.WatchTransport = (*Transport)(nil)

// New returns a transport. It connects on first use.
func New(o Options) *Transport {
	return &Transport{opts: o, api: kubeapi.Connection{Server: o.Server, Namespace: o.Namespace, HTTP: o.HTTP}}
}

// Describe implements document.Transport.
func (t *Transport) Describe() string { return "Lease " + t.opts.Namespace + "/" + t.opts.Name }

// Close implements document.WatchTransport.
func (t *Transport) Close() { t.opts.HTTP.CloseIdleConnections() }

type lease struct {
	metav1.TypeMeta
	Metadata metav1.ObjectMeta `json:"metadata"`
	// Spec is for `kubectl get lease`. pgha never reads it.
	Spec struct {
		HolderIdentity string           `json:"holderIdentity,omitempty"`
		RenewTime      metav1.MicroTime `json:"renewTime,omitzero"`
	} `json:"spec"`
}

func (l lease) object() document.Object {
	m := l.Metadata
	m.ManagedFields = nil // the server keeps them if a write has none
	return document.Object{
		Identity: string(m.UID),
		Version:  m.ResourceVersion,
		Data:     []byte(m.Annotations[Annotation]),
		Native:   m,
	}
}

func (t *Transport) leases() string {
	return "/apis/coordination.k8s.io/v1/namespaces/" + url.PathEscape(t.opts.Namespace) + "/leases"
}

func (t *Transport) path() string { return t.leases() + "/" + url.PathEscape(t.opts.Name) }

// Get implements document.Transport. A GET without a resourceVersion is a consistent read.
func (t *Transport) Get(ctx context.Context) (document.Object, error) {
	var l lease
	if found, err := t.get(ctx, t.path(), &l); !found {
		return document.Object{}, err
	}
	if _, ok := l.Metadata.Annotations[Annotation]; !ok {
		return document.Object{}, fmt.Errorf("it has no annotation %s; if another program uses this Lease, give this "+
			"cluster another scope, and otherwise delete the Lease", Annotation)
	}
	return l.object(), nil
}

// Put implements document.Transport. It also creates the Lease with PUT, because RBAC can limit only such a creation to
// one name. The UID is a precondition, so a delayed write cannot bring back a deleted Lease.
func (t *Transport) Put(
	ctx context.Context, previous document.Object, data []byte, leader string,
) (document.Object, error) {
	l := lease{TypeMeta: metav1.TypeMeta{APIVersion: "coordination.k8s.io/v1", Kind: "Lease"}}
	l.Metadata, _ = previous.Native.(metav1.ObjectMeta) // keeps what others have set
	l.Metadata.Name = t.opts.Name
	l.Metadata.Labels = merged(l.Metadata.Labels, t.opts.Labels)
	l.Metadata.Annotations = merged(l.Metadata.Annotations, map[string]string{Annotation: string(data)})
	l.Spec.HolderIdentity = leader
	l.Spec.RenewTime = metav1.NowMicro()
	var stored lease
	err := classify(t.api.Call(ctx, http.MethodPut, t.path(), kubeapi.ContentJSON, l, &stored))
	if kubeapi.IsStatus(err, http.StatusConflict) {
		err = document.ErrConflict
	}
	if kubeapi.IsStatus(err, http.StatusUnprocessableEntity) && !previous.Exists() {
		// If another member has created the Lease, this was an update without a resourceVersion, which is invalid.
		if exists, _ := t.get(ctx, t.path(), new(lease)); exists { // otherwise the first error applies
			err = document.ErrConflict
		}
	}
	return stored.object(), err
}

func merged(base, more map[string]string) map[string]string {
	out := make(map[string]string, len(base)+len(more))
	maps.Copy(out, base)
	maps.Copy(out, more)
	return out
}

// get reads an object, and reports whether it exists.
func (t *Transport) get(ctx context.Context, path string, out any) (found bool, err error) {
	err = classify(t.api.Call(ctx, http.MethodGet, path, "", nil, out))
	if kubeapi.IsStatus(err, http.StatusNotFound) {
		return false, nil
	}
	return err == nil, err
}
