package gateway

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

const secretsPrefix = "/api/v1/namespaces/db/secrets/"

// secretCluster has the members pg-0 to pg-2, whose volumes are files in dir.
type secretCluster struct {
	*kubetest.Server
	t   *testing.T
	api *kubeclient.Client
	dir string
}

func newSecretCluster(t *testing.T) *secretCluster {
	t.Helper()
	s, api := kubetest.New()
	c := &secretCluster{s, t, api, t.TempDir()}
	plan := SecretPlan{
		ClusterSecret: "tls", Credentials: "passwords", InitialCredentials: "initial", Roles: map[string]string{"role": "shop"},
		Labels: map[string]string{kubeclient.ClusterLabel: "pg"}, Members: []string{"pg-0", "pg-1", "pg-2"}, ClaimTemplate: "data",
	}
	for _, name := range plan.Members {
		s.AddPod(name, "", "1")
		c.loseVolume(name)
	}
	s.Objects[secretsPrefix+"initial"] = map[string]any{"data": map[string]any{"username": "cm9vdA=="}}
	text, _ := json.Marshal(plan)
	c.must(os.WriteFile(filepath.Join(c.dir, "plan"), text, 0o600))
	return c
}

func (c *secretCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *secretCluster) loseVolume(pod string) {
	c.Objects["/api/v1/namespaces/db/persistentvolumeclaims/data-"+pod] = map[string]any{"metadata": map[string]any{}}
	c.must(os.RemoveAll(filepath.Join(c.dir, pod)))
}

// start returns the secretReconciler of a new container.
func (c *secretCluster) start(pod string) *secretReconciler {
	return newSecretReconciler(c.api, pod, SecretOptions{
		PlanFile: filepath.Join(c.dir, "plan"), CopyFile: filepath.Join(c.dir, pod), Log: func(string) {},
	})
}

// request sends an agent's request for the role's Secret to the pod's gateway.
func (c *secretCluster) request(pod, method, body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(c.t.Context(), method, secretsPrefix+"role", strings.NewReader(body))
	g := &gateway{api: c.api, pod: pod, roleLabel: "role", secrets: c.start(pod)}
	g.handler().ServeHTTP(w, r)
	return w
}

func (c *secretCluster) data(name string) map[string][]byte {
	s, _ := c.api.GetSecret(c.t.Context(), name) // empty if it is missing
	return s.Data
}

func TestSecretReconciler_NewClusterGetsOneSetOfSecrets(t *testing.T) {
	c := newSecretCluster(t)
	reconcilers := []*secretReconciler{c.start("pg-0"), c.start("pg-1"), c.start("pg-2")}
	var wg sync.WaitGroup
	for _, k := range reconcilers {
		wg.Go(func() {
			if err := k.prepare(t.Context(), false); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	for _, k := range reconcilers {
		for _, name := range []string{"tls", "passwords"} {
			if !sameData(k.copies[name].Data, c.data(name)) {
				t.Errorf("%s started with other values than those in Secret %s", k.pod, name)
			}
		}
	}
	got := c.data("passwords")
	if string(got["username"]) != "root" || len(got[credential.KeySuperuser]) < 20 || bytes.Equal(got[credential.KeySuperuser], got["admin"]) || len(c.Events) > 0 {
		t.Errorf("got the passwords %q and the Events %q", got, c.Events)
	}
}

func TestSecretReconciler_LostSecretIsRestoredOnlyFromTheNewestCopy(t *testing.T) {
	for _, name := range []string{"tls", "passwords", "role"} {
		for fault, lose := range map[string]func(c *secretCluster){
			"deleted": func(c *secretCluster) { delete(c.Objects, secretsPrefix+name) },
			"emptied": func(c *secretCluster) { delete(c.Objects[secretsPrefix+name], "data") },
		} {
			t.Run(name+" "+fault, func(t *testing.T) {
				c, ctx := newSecretCluster(t), t.Context()
				c.must(c.start("pg-0").prepare(ctx, false))
				c.request("pg-0", http.MethodPatch, `{"data": {"password": "b2xk"}}`)
				c.must(c.start("pg-1").keep(ctx))
				key := map[string]string{"tls": keyClusterSecret, "passwords": "admin", "role": "uri"}[name]
				c.must(c.api.PatchSecret(ctx, name, map[string][]byte{key: []byte(pki.NewSecret())})) // while pg-1 is down
				c.must(c.start("pg-0").prepare(ctx, true))
				c.must(c.start("pg-0").keep(ctx))
				want := c.data(name)

				lose(c)
				for _, pod := range []string{"pg-1", "pg-2"} { // an outdated copy, and none
					err := c.start(pod).prepare(ctx, false)
					if name == "role" {
						c.must(err) // a role's Secret must not keep a member from starting
						if w := c.request(pod, http.MethodGet, ""); w.Code == http.StatusOK {
							t.Errorf("the agent of %s got %s", pod, w.Body)
						}
						err = c.start(pod).keep(ctx)
					}
					if !errors.Is(err, errSecretLost) || !strings.Contains(err.Error(), "data-pg-0") || len(c.data(name)) > 0 {
						t.Fatalf("%s: got the error %v and the data %q", pod, err, c.data(name))
					}
				}
				c.must(c.start("pg-0").keep(ctx))
				c.must(c.start("pg-2").prepare(ctx, false))
				if !sameData(c.data(name), want) || len(c.Events) != 1 {
					t.Errorf("got %q with the Events %q, want %q", c.data(name), c.Events, want)
				}
			})
		}
	}
}

func TestSecretReconciler_ExistingDataWithoutCopyIsNoFirstStart(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	c.must(c.start("pg-0").prepare(ctx, false))
	for _, name := range []string{"passwords", "tls"} {
		delete(c.Objects, secretsPrefix+name)
		c.loseVolume("pg-0")
		if err := c.start("pg-0").prepare(ctx, true); !errors.Is(err, errSecretLost) || !strings.Contains(err.Error(), "Secret "+name) {
			t.Errorf("%s: got the error %v", name, err)
		}
	}
	c.must(c.start("pg-0").prepare(ctx, false))
}

func TestSecretReconciler_LeavesSecretsOfOthersAlone(t *testing.T) {
	type object = map[string]any
	for message, metadata := range map[string]object{
		"kubectl annotate secret role pgha/role=shop": {},
		"names the cluster other":                     {"annotations": object{kubeclient.RoleAnnotation: "shop"}, "labels": object{kubeclient.ClusterLabel: "other"}},
	} {
		c := newSecretCluster(t)
		c.Objects[secretsPrefix+"role"] = object{"metadata": metadata, "data": object{"password": "eQ==", "host": "eQ=="}}
		if w := c.request("pg-0", http.MethodPatch, `{"data": {"password": "eA=="}}`); !strings.Contains(w.Body.String(), message) {
			t.Errorf("got %s, want %q", w.Body, message)
		}
		if _, changed := metadata["resourceVersion"]; changed {
			t.Errorf("%s: the Secret was changed", message)
		}
	}
}

func TestSecretReconciler_AdoptsSecretWithOnlyAPassword(t *testing.T) {
	c := newSecretCluster(t)
	c.Objects[secretsPrefix+"role"] = map[string]any{"metadata": map[string]any{}, "data": map[string]any{"password": "a2VwdA=="}}
	if w := c.request("pg-0", http.MethodGet, ""); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), "a2VwdA==") {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}

func TestSecretReconciler_KeepsTheCAInStep(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	c.must(c.start("pg-0").prepare(ctx, false))
	before := c.Version
	c.must(c.start("pg-0").prepare(ctx, true))
	if c.Version != before+1 { // the claim's annotation
		t.Errorf("a restart made %d changes", c.Version-before)
	}
	both := append(c.data("tls")[keyClusterSecret], " "+pki.NewSecret()...)
	c.must(c.api.PatchSecret(ctx, "tls", map[string][]byte{keyClusterSecret: both}))
	c.must(c.start("pg-0").prepare(ctx, true))
	if got := c.data("tls"); !bytes.Equal(got[keyClusterSecret], both) || bytes.Count(got[keyCA], []byte("BEGIN")) != 4 { // members and poolers
		t.Errorf("two secrets get %q", got)
	}
}
