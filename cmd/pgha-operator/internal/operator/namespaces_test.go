package operator

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pgha/pgha/deploy/helm"
)

// installWithRoles replaces the operator by one that runs in the fixture's namespace and is limited to namespaces. It
// returns the operator's identity.
func (f *fixture) installWithRoles(namespaces ...string) *rest.Config {
	f.t.Helper()
	manifest, err := exec.Command("helm", "template", "operator", root+"deploy/helm/pgha-operator", "--namespace",
		f.namespace, "--set", "clusterObjects=false,namespaces={"+strings.Join(namespaces, ",")+"}").Output()
	f.must(err)
	objects, err := parse(string(manifest))
	f.must(err)
	for _, o := range objects {
		if !slices.Contains(namespaces, o.GetNamespace()) {
			f.t.Fatalf("%s is outside the namespaces", describe(o))
		}
		f.must(client.IgnoreAlreadyExists(f.api.Create(f.t.Context(), o)))
	}
	config := configOf("system:serviceaccount:" + f.namespace + ":pgha-operator")
	o := f.operator.options
	o.namespaces = namespaces
	f.operator, err = newReconciler(config, helm.Files, o)
	f.must(err)
	return config
}

// serve runs the whole controller until stop is called or the test ends.
func (f *fixture) serve(config *rest.Config) (stop func()) {
	var o ctrl.Options
	o.Metrics.BindAddress, o.Controller.SkipNameValidation = "0", new(true)
	ctx, cancel := context.WithCancel(f.t.Context())
	stopped := make(chan error, 1)
	go func(r *reconciler) { stopped <- serve(ctx, config, r, o) }(f.operator)
	stop = sync.OnceFunc(func() {
		cancel()
		f.must(<-stopped)
	})
	f.t.Cleanup(stop)
	return stop
}

// runNamespaceController starts the part of Kubernetes that empties deleted namespaces.
func (f *fixture) runNamespaceController() {
	f.t.Helper()
	kubeconfig := filepath.Join(f.t.TempDir(), "kubeconfig")
	f.must(os.WriteFile(kubeconfig, adminKubeconfig, 0o600))
	cmd := exec.CommandContext(f.t.Context(), "kube-controller-manager", "--kubeconfig", kubeconfig,
		"--controllers=namespace-controller", "--leader-elect=false", "--secure-port=0")
	f.must(cmd.Start())
	f.t.Cleanup(func() { _ = cmd.Wait() }) // it is killed
}

func (f *fixture) waitForMembers(replicas int32) {
	f.t.Helper()
	f.waitFor("the StatefulSet in "+f.namespace, func() bool {
		var set appsv1.StatefulSet
		err := f.api.Get(f.t.Context(), client.ObjectKey{Namespace: f.namespace, Name: "pg-pgha"}, &set)
		return err == nil && *set.Spec.Replicas == replicas
	})
}

func TestServe_NamespacesAreIndependent(t *testing.T) {
	kept, deleted := newFixture(t), newFixture(t)
	kept.runNamespaceController()
	config := kept.installWithRoles(kept.namespace, deleted.namespace)
	stop := kept.serve(config)
	for _, f := range []*fixture{kept, deleted} {
		f.must(f.api.Create(t.Context(), f.resource("{"+threePods+"}")))
		f.waitForMembers(3)
	}
	// Only the deletion of the namespace is delayed, so the operator can still be uninstalled.
	role := &rbacv1.Role{ObjectMeta: metav1.ObjectMeta{Namespace: deleted.namespace, Name: "pgha-operator"}}
	kept.must(kept.api.Delete(t.Context(), role, client.DryRunAll))

	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: deleted.namespace}}
	kept.must(kept.api.Delete(t.Context(), namespace))
	kept.waitFor("the end of the namespace", func() bool {
		return apierrors.IsNotFound(kept.api.Get(t.Context(), client.ObjectKeyFromObject(namespace), &corev1.Namespace{}))
	})
	kept.must(kept.patchAs("", "spec: {replicas: 4}"))
	kept.waitForMembers(4)

	stop()
	kept.serve(config)
	kept.must(kept.patchAs("", "spec: {replicas: 5}"))
	kept.waitForMembers(5)

	// The running operator serves the namespace again once it has a Role there.
	kept.must(kept.api.Create(t.Context(), namespace))
	kept.installWithRoles(kept.namespace, deleted.namespace)
	kept.must(kept.api.Create(t.Context(), deleted.resource("{"+threePods+"}")))
	deleted.waitForMembers(3)
}
