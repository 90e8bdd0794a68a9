package operator

import (
	"cmp"
	"context"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/workqueue"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/source"
)

// serve reconciles a resource whenever it or one of its StatefulSets, pods or endpoints changes, and whenever
// one of its other objects is deleted.
//
// Each namespace has its own cache, because a cache is usable only once all its watches work, and a deleted namespace
// takes the operator's Role with it. The workers are shared, because their number bounds the memory.
func serve(ctx context.Context, config *rest.Config, r *reconciler, o ctrl.Options) error {
	m, err := ctrl.NewManager(config, o)
	if err != nil {
		return fmt.Errorf("could not connect to Kubernetes: %w", err)
	}
	namespaces, caches := r.namespaces, map[string]client.Reader{}
	if len(namespaces) == 0 {
		namespaces = []string{cache.AllNamespaces}
	}
	b := ctrl.NewControllerManagedBy(m).Named("pghacluster")
	for _, name := range namespaces {
		c, events, err := r.watch(ctx, m, name)
		if err != nil {
			return err
		}
		caches[name], b = c, b.WatchesRawSource(events)
	}
	r.cached = func(namespace string) client.Reader { return cmp.Or(caches[cache.AllNamespaces], caches[namespace]) }
	err = b.WithOptions(controller.Options{MaxConcurrentReconciles: workers}).Complete(r)
	if err == nil {
		err = m.AddReadyzCheck("ping", healthz.Ping)
	}
	if err != nil {
		return err
	}
	return m.Start(ctx)
}

// watch adds the cache of one namespace to m, and returns it with its events. These begin when the whole cache is
// filled, so that no worker waits for it.
func (r *reconciler) watch(ctx context.Context, m ctrl.Manager, namespace string) (cache.Cache, source.Source, error) {
	// The cache holds no specs, whose size only the reconciler can limit.
	resources := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: apiVersion, Kind: kind}}
	owner := handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
		return []ctrl.Request{ownerOf(o)}
	})
	sources := map[client.Object]*source.Informer{
		resources:                    {Handler: &handler.EnqueueRequestForObject{}},
		&corev1.Pod{}:                {Handler: r.heartbeats.handler(ownerOf)},
		&appsv1.StatefulSet{}:        {Handler: owner},
		&discoveryv1.EndpointSlice{}: {Handler: owner},
	}
	deletions := predicate.Funcs{UpdateFunc: func(event.UpdateEvent) bool { return false }}
	for _, object := range r.rights.watched() {
		sources[object] = &source.Informer{Handler: owner, Predicates: []predicate.Predicate{deletions}}
	}
	options := cache.Options{
		HTTPClient: m.GetHTTPClient(), Mapper: m.GetRESTMapper(), DefaultTransform: cache.TransformStripManagedFields(),
		DefaultLabelSelector: labels.SelectorFromSet(labels.Set{managedByLabel: manager}),
		ByObject:             map[client.Object]cache.ByObject{resources: {Label: labels.Everything()}},
	}
	if namespace != cache.AllNamespaces {
		options.DefaultNamespaces = map[string]cache.Config{namespace: {}}
	}
	c, err := cache.New(m.GetConfig(), options)
	if err != nil {
		return nil, nil, fmt.Errorf("could not create the cache: %w", err)
	}
	for object, s := range sources {
		if s.Informer, err = c.GetInformer(ctx, object); err != nil {
			return nil, nil, fmt.Errorf("could not create the cache: %w", err)
		}
	}
	start := func(ctx context.Context, queue workqueue.TypedRateLimitingInterface[ctrl.Request]) error {
		go func() {
			if !c.WaitForCacheSync(ctx) {
				return
			}
			for _, s := range sources {
				_ = s.Start(ctx, queue) // it fails only once the operator is stopping
			}
		}()
		return nil
	}
	return c, source.Func(start), m.Add(c)
}

// ownerOf returns the resource to which an object belongs.
func ownerOf(o client.Object) ctrl.Request {
	name := cmp.Or(o.GetLabels()[resourceLabel], o.GetLabels()[instanceLabel])
	return ctrl.Request{NamespacedName: client.ObjectKey{Namespace: o.GetNamespace(), Name: name}}
}
