package gateway

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// wantLost checks that err is errSecretLost and contains text.
func (c *secretCluster) wantLost(err error, text string) {
	c.t.Helper()
	if !errors.Is(err, errSecretLost) || !strings.Contains(err.Error(), text) {
		c.t.Fatalf("got the error %v, want one with %q", err, text)
	}
}

func (c *secretCluster) deleteSecrets(names ...string) {
	for _, name := range names {
		delete(c.Objects, secretsPrefix+name)
	}
}

// recreateClaim gives the pod's volume a claim without annotations.
func (c *secretCluster) recreateClaim(pod string) {
	c.Objects["/api/v1/namespaces/db/persistentvolumeclaims/data-"+pod] = map[string]any{"metadata": map[string]any{}}
}

func TestSecretReconciler_KeepsItsCopyIfAnEmptyMemberStartedFirst(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	c.must(c.start("pg-1").prepare(ctx, false))
	tls, passwords := c.data("tls"), c.data("passwords")
	c.deleteSecrets("tls", "passwords")
	c.recreateClaim("pg-1")
	c.must(c.start("pg-0").prepare(ctx, false))
	c.wantLost(c.start("pg-1").prepare(ctx, true), "kubectl annotate secret tls pgha/origin-")
	c.wantLost(c.start("pg-1").keep(ctx), "Secret passwords was generated for a new cluster")

	// The remedy works even if the empty member starts first again.
	c.deleteSecrets("tls", "passwords")
	c.loseVolume("pg-0")
	c.wantLost(c.start("pg-0").prepare(ctx, false), "on the volume data-pg-1")
	c.must(c.start("pg-1").prepare(ctx, true))
	if !sameData(c.data("tls"), tls) || !sameData(c.data("passwords"), passwords) {
		t.Error("the previous Secrets were not restored")
	}
}

func TestSecretReconciler_AcceptsClusterSecretCreatedByHand(t *testing.T) {
	for _, pod := range []string{"pg-0", "pg-1"} { // with a copy, and without
		c, ctx := newSecretCluster(t), t.Context()
		c.must(c.start("pg-0").prepare(ctx, false))
		oldCA, value := c.data("tls")[keyCA], []byte(pki.NewSecret())
		c.Objects[secretsPrefix+"tls"] = map[string]any{"metadata": map[string]any{}, "data": map[string]any{keyClusterSecret: value}}
		k := c.start(pod)
		c.must(k.keep(ctx))
		got := k.copies["tls"].Data
		if !bytes.Equal(got[keyClusterSecret], value) || len(got[keyCA]) == 0 || bytes.Equal(got[keyCA], oldCA) {
			t.Errorf("%s copied %q", pod, got)
		}
	}
}

func TestSecretReconciler_ReplacesCopyThatIsNoRegularFile(t *testing.T) {
	for name, create := range map[string]func(path string) error{
		"link": func(path string) error { return os.Symlink("/dev/zero", path) },
		"FIFO": func(path string) error { return syscall.Mkfifo(path, 0o600) },
	} {
		c := newSecretCluster(t)
		path := filepath.Join(c.dir, "pg-0")
		c.must(create(path))
		c.must(c.start("pg-0").prepare(t.Context(), false))
		if copies, err := readCopies(path, maxCopySize); err != nil || len(copies) != 2 {
			t.Errorf("%s: got %d copies and the error %v", name, len(copies), err)
		}
	}
}

func TestSecretReconciler_DoesNotRestoreForgedCopy(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	c.must(c.start("pg-0").prepare(ctx, false))
	path := filepath.Join(c.dir, "pg-0")
	copies, err := readCopies(path, maxCopySize)
	c.must(err)
	copies["passwords"].Data["admin"] = []byte("forged")
	copies["role"] = secretCopy{Data: map[string][]byte{keyRolePassword: []byte("forged")}}
	text, _ := json.Marshal(copies)
	c.must(os.WriteFile(path, text, 0o600))
	c.deleteSecrets("passwords")
	for range 2 { // the first round must not record the hash of the forged copy
		c.wantLost(c.start("pg-0").keep(ctx), "no volume has a verified copy")
	}
	if len(c.data("passwords"))+len(c.data("role")) > 0 {
		t.Errorf("restored %q and %q", c.data("passwords"), c.data("role"))
	}

	// A copy whose claim has no annotation ranks below the recorded ones.
	c.must(os.WriteFile(filepath.Join(c.dir, "pg-1"), text, 0o600))
	c.wantLost(c.start("pg-1").prepare(ctx, true), "Secret passwords has no key")
}

func TestSecretReconciler_DoesNotNameVolumeOnWhichSavingFailed(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	c.must(os.Mkdir(filepath.Join(c.dir, "pg-0"), 0o700))
	c.must(c.start("pg-0").prepare(ctx, false))
	c.deleteSecrets("tls")
	for _, pod := range []string{"pg-0", "pg-1"} {
		c.wantLost(c.start(pod).prepare(ctx, false), "no volume has a verified copy")
	}
}

func TestSecretReconciler_CopiesOnlyKnownKeys(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	k := c.start("pg-0")
	c.must(k.keep(ctx))
	c.must(c.api.PatchSecret(ctx, "role", map[string][]byte{keyRolePassword: {1}, "uri": {2}, "other": {3}}))
	c.must(k.keep(ctx))
	if got := k.copies["role"].Data; !sameData(got, map[string][]byte{keyRolePassword: {1}, "uri": {2}}) {
		t.Errorf("copied %q", got)
	}
}

func TestSecretReconciler_RoleDeclaredAgainGetsNewPassword(t *testing.T) {
	c, ctx := newSecretCluster(t), t.Context()
	c.request("pg-1", http.MethodPatch, `{"data": {"password": "b2xk"}}`)
	c.deleteSecrets("role")
	c.wantLost(c.start("pg-0").keep(ctx), "create the Secret with only the key password")
	c.Objects[secretsPrefix+"role"] = map[string]any{"metadata": map[string]any{}, "data": map[string]any{"password": []byte("new")}}
	for _, pod := range []string{"pg-0", "pg-1"} {
		c.must(c.start(pod).keep(ctx))
	}
	if got := c.data("role"); string(got[keyRolePassword]) != "new" {
		t.Errorf("got %q", got)
	}
}

func TestSecretReconciler_DoesNotAdoptManagedSecret(t *testing.T) {
	type object = map[string]any
	for _, metadata := range []object{{"ownerReferences": []any{object{"name": "x"}}}, {"labels": object{managedByLabel: "Helm"}}} {
		c := newSecretCluster(t)
		c.Objects[secretsPrefix+"role"] = object{"metadata": metadata, "data": object{"password": "eQ=="}}
		if w := c.request("pg-0", http.MethodGet, ""); !strings.Contains(w.Body.String(), "kubectl annotate secret role") {
			t.Errorf("%v: got %s", metadata, w.Body)
		}
		metadata["annotations"] = object{kubeclient.RoleAnnotation: "shop"}
		if w := c.request("pg-0", http.MethodGet, ""); w.Code != http.StatusOK {
			t.Errorf("%v: got %s", metadata, w.Body)
		}
	}
}
