// Package kubernetes keeps a cluster's document (package document) in an annotation of a Lease object.
package kubernetes

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/dcs"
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

// requestTimeout limits one request, so that the next one can use a new connection while the lease still lasts.
const requestTimeout = 3 * time.Second

// notForwarded is the status with which the gateway in package kube reports that it could not reach the API server.
const notForwarded = http.StatusFailedDependency

// maxResponse is the size limit of one object, in bytes.
const maxResponse = 4 << 20

// statusError is an error response of the API server.
type statusError struct {
	Code    int    `json:"code"`
	Message string `json:"message"`
}

func (e *statusError) Error() string {
	if e.Code == http.StatusForbidden {
		return e.Message + " (if a permission is missing, grant it in the Role, or set the Helm value rbac.create=true)"
	}
	return fmt.Sprintf("%s (%d)", e.Message, e.Code)
}

// Is classifies the response. A client error means that the request had no effect; a server error may follow a write.
func (e *statusError) Is(target error) bool {
	switch target {
	case dcs.ErrUnavailable:
		return e.Code >= http.StatusBadRequest && e.Code < http.StatusInternalServerError &&
			e.Code != http.StatusRequestTimeout
	case document.ErrRefused:
		return e.Code != notForwarded && e.Is(dcs.ErrUnavailable)
	case dcs.ErrAuth:
		return e.Code == http.StatusUnauthorized || e.Code == http.StatusForbidden
	}
	return false
}

// send sends one request and returns a successful response. The error wraps dcs.ErrUnavailable if the request certainly
// had no effect.
func (t *Transport) send(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	r, err := http.NewRequestWithContext(ctx, method, t.opts.Server+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	}
	r.Header.Set("Accept", "application/json")
	r.Header.Set("Content-Type", "application/json")
	response, err := t.opts.HTTP.Do(r)
	if err != nil {
		t.opts.HTTP.CloseIdleConnections() // they probably lead to the same unresponsive server
	}
	switch {
	case err != nil && !connected.Load():
		return nil, fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	case err != nil:
		return nil, err
	case response.StatusCode < http.StatusMultipleChoices:
		return response, nil
	}
	defer func() { _ = response.Body.Close() }()
	status := &statusError{Message: response.Status}
	_ = json.NewDecoder(io.LimitReader(response.Body, 1<<16)).Decode(status) // a proxy may return plain text
	status.Code = response.StatusCode
	return nil, status
}

// call sends in, which may be nil, and decodes the response into out.
func (t *Transport) call(ctx context.Context, method, path string, in, out any) (err error) {
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := t.send(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if body, err = io.ReadAll(io.LimitReader(response.Body, maxResponse)); err != nil {
		return err
	}
	return json.Unmarshal(body, out)
}

// get reads an object, and reports whether it exists.
func (t *Transport) get(ctx context.Context, path string, out any) (found bool, err error) {
	err = t.call(ctx, http.MethodGet, path, nil, out)
	if status, ok := errors.AsType[*statusError](err); ok && status.Code == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}

// patroniTTL is Patroni's default ttl.
const patroniTTL = 30 * time.Second

// Patroni implements document.Transport. Patroni keeps its state in the annotations of several objects: the lock in
// <scope>-leader (the Endpoints are named <scope>), and the rest in <scope>-config and <scope>-sync.
func (t *Transport) Patroni(ctx context.Context, withKeys bool) (document.Patroni, error) {
	p, err := t.patroniIn(ctx, t.opts.PatroniUsesEndpoints, withKeys)
	if err != nil || p.Holder != "" {
		return p, err
	}
	other, err := t.patroniIn(ctx, !t.opts.PatroniUsesEndpoints, withKeys)
	switch {
	case errors.Is(err, dcs.ErrAuth):
		return p, nil
	case err != nil || other.Holder != "" || len(p.Keys[dcs.KeyInitialize]) == 0:
		return other, err
	}
	return p, nil
}

func (t *Transport) patroniIn(ctx context.Context, endpoints, withKeys bool) (p document.Patroni, err error) {
	suffix := "-leader"
	if endpoints {
		suffix = ""
	}
	leader, err := t.patroniAnnotations(ctx, endpoints, suffix)
	if err != nil {
		return p, err
	}
	p = document.Patroni{Holder: leader["leader"], Stamp: leader["leader"] + " " + leader["renewTime"], TTL: patroniTTL}
	if seconds, err := strconv.ParseUint(leader["ttl"], 10, 16); err == nil && seconds > 0 {
		p.TTL = time.Duration(seconds) * time.Second
	}
	if !withKeys {
		return p, nil
	}
	config, err := t.patroniAnnotations(ctx, endpoints, "-config")
	if err != nil {
		return p, err
	}
	sync, err := t.patroniAnnotations(ctx, endpoints, "-sync")
	p.Keys = map[string][]byte{
		dcs.KeyInitialize: []byte(config["initialize"]), dcs.KeyConfig: []byte(config["config"]),
		dcs.KeyHistory: []byte(config["history"]),
		dcs.KeyStatus:  jsonObject(leader, nil, []string{"optime", "slots", "retain_slots"}),
		dcs.KeySync:    jsonObject(sync, []string{"leader", "sync_standby"}, []string{"quorum"}),
	}
	return p, err
}

func (t *Transport) patroniAnnotations(ctx context.Context, endpoints bool, suffix string) (map[string]string, error) {
	resource := "/configmaps/"
	if endpoints {
		resource = "/endpoints/"
	}
	var object struct{ Metadata metadata }
	_, err := t.get(ctx,
		"/api/v1/namespaces/"+url.PathEscape(t.opts.Namespace)+resource+url.PathEscape(t.opts.Name+suffix), &object)
	return object.Metadata.Annotations, err
}

// jsonObject returns the named annotations as one JSON object, or nil if none is set. The values of those in encoded
// are JSON themselves.
func jsonObject(annotations map[string]string, texts, encoded []string) []byte {
	fields := map[string]any{}
	for _, name := range texts {
		if value := annotations[name]; value != "" {
			fields[name] = value
		}
	}
	for _, name := range encoded {
		if value := []byte(annotations[name]); json.Valid(value) {
			fields[name] = json.RawMessage(value)
		}
	}
	if len(fields) == 0 {
		return nil
	}
	object, _ := json.Marshal(fields) //nolint:errchkjson // strings and valid JSON always encode
	return object
}
