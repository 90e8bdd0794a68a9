package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"strconv"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
)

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
	var object struct{ Metadata metav1.ObjectMeta }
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
