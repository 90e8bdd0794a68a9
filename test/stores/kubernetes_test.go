//go:build stores

package stores

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/dcs/kubernetes"
	"github.com/pgha/pgha/test/cluster"
)

const (
	leases     = "/apis/coordination.k8s.io/v1/namespaces/default/leases/"
	configMaps = "/api/v1/namespaces/default/configmaps/"
	endpoints  = "/api/v1/namespaces/default/endpoints/"
	rbac       = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/"
)

func (s *servers) api(t *testing.T, method, path, format string, args ...any) string {
	t.Helper()
	response, err := s.Etcd.API(t.Context(), method, strings.TrimSuffix(path, "/"), fmt.Sprintf(format, args...))
	must(t, err)
	return response
}

func (s *servers) lease(scope, token string, labels map[string]string) document.WatchTransport {
	return kubernetes.New(kubernetes.Options{
		Server: "https://" + s.Etcd.Endpoints()[0], HTTP: s.APIClient(token), Namespace: "default", Name: scope, Labels: labels,
	})
}

func TestKubernetes_Store(t *testing.T) {
	s := start(t, cluster.Options{Etcd: cluster.KubernetesAPI})
	s.common(t)
	t.Run("RBAC for the named objects suffices", s.testRBAC)
	// Both kinds are checked whatever use_endpoints is.
	for objects, lockSuffix := range map[string]string{configMaps: "-leader", endpoints: ""} {
		t.Run("Patroni's lock blocks pgha until it has expired, and its keys are imported from "+path.Base(objects),
			func(t *testing.T) { s.testPatroniObjects(t, objects, lockSuffix) })
	}

	t.Run("a write keeps foreign metadata and shows the leader", func(t *testing.T) {
		scope := s.newScope()
		store := open(t, s.lease(scope, cluster.AdminToken, map[string]string{"application": "one"}))
		must(t, put(t.Context(), store, dcs.KeyConfig, "{}"))
		s.api(t, http.MethodPatch, leases+scope, `{"metadata": {"labels": {"team": "x"}, "annotations": {"note": "y"}}}`)
		must(t, acquire(t.Context(), store))
		got := s.api(t, http.MethodGet, leases+scope, "")
		for _, want := range []string{`"team":"x"`, `"note":"y"`, `"application":"one"`, `"holderIdentity":"a"`} {
			if !strings.Contains(got, want) {
				t.Errorf("%s is missing in %s", want, got)
			}
		}
	})

	t.Run("another program's Lease is left alone", func(t *testing.T) {
		scope := s.newScope()
		s.api(t, http.MethodPost, leases, `{"metadata": {"name": %q}, "spec": {"holderIdentity": "x"}}`, scope)
		wantError(t, put(t.Context(), open(t, s.transport(t, scope)), dcs.KeyConfig, "{}"), dcs.ErrUnavailable, "another scope")
	})
}

func (s *servers) testRBAC(t *testing.T) {
	scope := s.newScope()
	role := func(method, path, verbs string) {
		s.api(t, method, rbac+path, `{"metadata": {"name": "member"}, "rules": [
			{"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "resourceNames": [%[1]q], "verbs": [%[2]s]},
			{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["%[1]s-leader", "%[1]s-config", "%[1]s-sync"],
				"verbs": ["get"]}]}`, scope, verbs)
	}
	store := open(t, s.lease(scope, cluster.MemberToken, nil))
	_, err := store.Load(t.Context())
	wantError(t, err, dcs.ErrAuth, `cannot get resource "leases"`)

	role(http.MethodPost, "roles", `"get"`)
	s.api(t, http.MethodPost, rbac+"rolebindings", `{"metadata": {"name": "member"}, "subjects": [{"kind": "User", "name": "member"}],
		"roleRef": {"kind": "Role", "name": "member"}}`)
	// The Lease is created with PUT, for which the API server checks update before create.
	for _, step := range []struct{ missing, next string }{{"update", `"get", "update"`}, {"create", `"get", "create", "update"`}} {
		s.eventually(t, "an error that names the verb "+step.missing, func(ctx context.Context) error {
			if err := acquire(ctx, store); !strings.Contains(fmt.Sprint(err), "cannot "+step.missing) {
				return fmt.Errorf("got %w", err)
			}
			return nil
		})
		role(http.MethodPut, "roles/member", step.next)
	}
	s.eventually(t, "the permissions to apply", func(ctx context.Context) error { return acquire(ctx, store) })
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	updates := store.Watch(ctx)
	until := func(what string, ok func(dcs.Update) bool) {
		for u := range updates {
			if ok(u) {
				return
			}
		}
		t.Fatalf("timed out waiting for %s", what)
	}
	until("the missing verb", func(u dcs.Update) bool { return strings.Contains(fmt.Sprint(u.Err), "cannot watch") })

	role(http.MethodPut, "roles/member", `"get", "create", "update", "watch"`)
	until("the watch to recover", func(u dcs.Update) bool { return u.Err == nil })
	must(t, put(t.Context(), open(t, s.transport(t, scope)), dcs.KeyConfig, "{}"))
	until("another client's write", func(u dcs.Update) bool { _, ok := u.Snapshot.Get(dcs.KeyConfig); return ok })
	wantError(t, put(t.Context(), open(t, s.lease("other", cluster.MemberToken, nil)), dcs.KeyConfig, "{}"), dcs.ErrAuth, "")
}

func (s *servers) testPatroniObjects(t *testing.T, objects, lockSuffix string) {
	scope := s.newScope()
	s.api(t, http.MethodPost, objects, `{"metadata": {"name": "%s-config",
		"annotations": {"initialize": "7001002003004005006", "config": "{\"ttl\":30}"}}}`, scope)
	s.api(t, http.MethodPost, objects, `{"metadata": {"name": %q,
		"annotations": {"leader": "old", "ttl": "2", "renewTime": "0", "optime": "5000"}}}`, scope+lockSuffix)
	renew := func() {
		s.api(t, http.MethodPatch, objects+scope+lockSuffix, `{"metadata": {"annotations": {"renewTime": %q}}}`, time.Now().String())
	}
	store := open(t, s.transport(t, scope))
	must(t, s.Holds(t.Context(), 4*time.Second, "pgha waits while the lock is renewed", func(ctx context.Context) (bool, string) {
		renew()
		_, err := store.Load(ctx)
		return strings.Contains(fmt.Sprint(err), document.ErrPatroniLeads.Error()), fmt.Sprint(err)
	}))
	s.eventually(t, "the lock to expire", func(ctx context.Context) error { _, err := store.Load(ctx); return err })
	wantImported(t, store)

	// A new agent does not wait for the same lock again, but it does for a renewed one.
	second := open(t, s.transport(t, scope))
	must(t, acquire(t.Context(), second))
	_, err := second.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Delete: true}}})
	must(t, err)
	renew()
	wantError(t, acquire(t.Context(), second), document.ErrPatroniLeads, `"old"`)
}
