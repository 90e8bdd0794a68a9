// Package kubernetes keeps a cluster's document (package document) in an annotation of a Lease object.
package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"time"

	"github.com/pgha/pgha/internal/dcs/document"
)

// Annotation is the annotation of the Lease that holds the document.
const Annotation = "pgha/document"

// watchSeconds is how long the API server keeps a watch open.
const watchSeconds = 300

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
type Transport struct{ opts Options }

var _ document.WatchTransport = (*Transport)(nil)

// New returns a transport. It connects on first use.
func New(o Options) *Transport { return &Transport{o} }

// Describe implements document.Transport.
func (t *Transport) Describe() string { return "Lease " + t.opts.Namespace + "/" + t.opts.Name }

// Close implements document.WatchTransport.
func (t *Transport) Close() { t.opts.HTTP.CloseIdleConnections() }

// metadata holds the fields of ObjectMeta that a write must send or preserve.
type metadata struct {
	Name            string            `json:"name"`
	UID             string            `json:"uid,omitempty"`
	ResourceVersion string            `json:"resourceVersion,omitempty"`
	Labels          map[string]string `json:"labels,omitempty"`
	Annotations     map[string]string `json:"annotations,omitempty"`
	OwnerReferences json.RawMessage   `json:"ownerReferences,omitempty"`
	Finalizers      []string          `json:"finalizers,omitempty"`
}

type lease struct {
	APIVersion string   `json:"apiVersion"`
	Kind       string   `json:"kind"`
	Metadata   metadata `json:"metadata"`
	// Spec is for `kubectl get lease`. pgha never reads it.
	Spec struct {
		HolderIdentity string `json:"holderIdentity,omitempty"`
		RenewTime      string `json:"renewTime,omitempty"`
	} `json:"spec"`
}

func (l lease) object() document.Object {
	m := l.Metadata
	return document.Object{
		Identity: m.UID,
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
	l := lease{APIVersion: "coordination.k8s.io/v1", Kind: "Lease"}
	old, _ := previous.Native.(metadata)
	l.Metadata = old
	l.Metadata.Name = t.opts.Name
	l.Metadata.Labels, l.Metadata.Annotations = merged(old.Labels, t.opts.Labels),
		merged(old.Annotations, map[string]string{Annotation: string(data)})
	l.Spec.HolderIdentity, l.Spec.RenewTime = leader, time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")
	var stored lease
	err := t.call(ctx, http.MethodPut, t.path(), l, &stored)
	switch status, ok := errors.AsType[*statusError](err); {
	case !ok:
	case status.Code == http.StatusConflict:
		err = document.ErrConflict
	case status.Code == http.StatusUnprocessableEntity && !previous.Exists():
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

// Watch implements document.WatchTransport.
func (t *Transport) Watch(ctx context.Context, from document.Object, deliver func(document.Object)) error {
	// The watch starts with the state in the API server's cache, which may be outdated. One that started at from's
	// version would often be refused as too old, because the history of all Leases is kept together. One that started
	// at the latest version would time out if the server's etcd cannot report its progress.
	query := url.Values{
		"watch": {"true"}, "fieldSelector": {"metadata.name=" + t.opts.Name},
		"timeoutSeconds":  {fmt.Sprint(watchSeconds)},
		"resourceVersion": {"0"},
	}
	ctx, cancel := context.WithTimeout(ctx, (watchSeconds+30)*time.Second)
	defer cancel()
	response, err := t.send(ctx, http.MethodGet, t.leases()+"?"+query.Encode(), nil)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	for events := json.NewDecoder(response.Body); ; {
		var event struct {
			Type   string
			Object json.RawMessage
		}
		if err := events.Decode(&event); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		var l lease
		switch event.Type {
		case "ADDED", "MODIFIED":
			if err := json.Unmarshal(event.Object, &l); err != nil {
				return err
			}
			if l.Metadata.ResourceVersion != from.Version {
				deliver(l.object())
			}
		case "DELETED":
			deliver(document.Object{})
		case "ERROR":
			status := &statusError{}
			return errors.Join(status, json.Unmarshal(event.Object, status))
		}
	}
}
