// Package operator manages pgha clusters that are described by PghaCluster resources. It renders the embedded Helm
// chart with a resource's spec as the values, applies the result, and reports the state in the resource's status. It
// takes no part in failover, and never connects to a member.
package operator

import (
	"cmp"
	"context"
	"fmt"

	"github.com/go-logr/zapr"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/pgha/pgha/deploy/helm"
	"github.com/pgha/pgha/internal/base/buildinfo"
)

// workers is the number of resources that are reconciled at the same time.
const workers = 4

// options holds the flags.
type options struct {
	image                  image
	minMembers, maxMembers int64
	namespaces             []string // empty for all
}

// Execute parses the command line, and runs the operator until the process receives SIGTERM or SIGINT.
func Execute() error {
	var o options
	cmd := &cobra.Command{
		Use:           "pgha-operator",
		Short:         "Manage PghaCluster resources",
		Example:       "  pgha-operator --image-repository registry.example.com/pgha --min-members 2 --max-members 5",
		Version:       buildinfo.Version(),
		Args:          cobra.NoArgs,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE:          func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), o) },
	}
	f := cmd.Flags()
	f.StringVar(&o.image.Repository, "image-repository", "pgha", "image of new clusters that name none")
	f.StringVar(&o.image.Tag, "image-tag", "", "its tag (default: the chart's appVersion)")
	f.Int64Var(&o.minMembers, "min-members", 1, "smallest number of members of a cluster")
	f.Int64Var(&o.maxMembers, "max-members", 20, "largest number of members of a cluster")
	f.StringSliceVar(&o.namespaces, "namespaces", nil, "manage only the resources in these namespaces (default: all)")
	return cmd.ExecuteContext(ctrl.SetupSignalHandler())
}

func run(ctx context.Context, o options) error {
	if o.minMembers < 1 || o.maxMembers < o.minMembers {
		return fmt.Errorf("--min-members=%d must be between 1 and --max-members=%d", o.minMembers, o.maxMembers)
	}
	log, err := zap.NewProduction(zap.AddStacktrace(zap.PanicLevel))
	if err != nil {
		return err
	}
	ctrl.SetLogger(zapr.NewLogger(log))
	config, err := ctrl.GetConfig()
	if err != nil {
		return fmt.Errorf("could not find a Kubernetes cluster; run in a pod, or set KUBECONFIG: %w", err)
	}
	r, err := newReconciler(config, helm.Files, o)
	if err != nil {
		return err
	}
	return serve(ctx, config, r, ctrl.Options{HealthProbeBindAddress: ":8081"})
}

// serve reconciles a resource whenever it or one of its StatefulSets, pods or endpoints changes, and whenever
// one of its other objects is deleted.
func serve(ctx context.Context, config *rest.Config, r *reconciler, o ctrl.Options) error {
	ours := cache.ByObject{Label: labels.SelectorFromSet(labels.Set{managedByLabel: manager})}
	cached := map[client.Object]cache.ByObject{
		&corev1.Pod{}: ours, &appsv1.StatefulSet{}: ours, &discoveryv1.EndpointSlice{}: ours,
	}
	for _, kind := range r.rights.watched() {
		cached[kind] = ours
	}
	o.Cache.ByObject, o.Cache.DefaultTransform = cached, cache.TransformStripManagedFields()
	if len(r.namespaces) > 0 {
		o.Cache.DefaultNamespaces = map[string]cache.Config{}
	}
	for _, name := range r.namespaces {
		o.Cache.DefaultNamespaces[name] = cache.Config{}
	}
	m, err := ctrl.NewManager(config, o)
	if err != nil {
		return fmt.Errorf("could not connect to Kubernetes: %w", err)
	}
	r.pods = m.GetCache()
	requestFor := func(o client.Object) ctrl.Request {
		name := cmp.Or(o.GetLabels()[resourceLabel], o.GetLabels()[instanceLabel])
		return ctrl.Request{NamespacedName: client.ObjectKey{Namespace: o.GetNamespace(), Name: name}}
	}
	owner := handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
		return []ctrl.Request{requestFor(o)}
	})
	// The cache holds no specs, whose size only the reconciler can limit.
	b := ctrl.NewControllerManagedBy(m).For(newResource(), builder.OnlyMetadata).
		Watches(&corev1.Pod{}, r.heartbeats.handler(requestFor)).
		Watches(&appsv1.StatefulSet{}, owner).Watches(&discoveryv1.EndpointSlice{}, owner)
	deletions := builder.WithPredicates(predicate.Funcs{UpdateFunc: func(event.UpdateEvent) bool { return false }})
	for _, kind := range r.rights.watched() {
		b = b.Watches(kind, owner, deletions)
	}
	err = b.WithOptions(controller.Options{MaxConcurrentReconciles: workers}).Complete(r)
	if err == nil {
		err = m.AddReadyzCheck("ping", healthz.Ping)
	}
	if err != nil {
		return err
	}
	return m.Start(ctx)
}
