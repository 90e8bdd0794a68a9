package kube

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// lookupTimeout limits how long an API server that is down delays a planned stop.
const lookupTimeout = time.Second

// poolerPort is PgBouncer's port in the chart's pods.
const poolerPort = "6432"

// Poolers finds the pods of a StatefulSet of poolers. DNS cannot do that, because its caches keep the address of a
// replaced pod for 30 seconds. It is safe for concurrent use.
type Poolers struct {
	client *kubeclient.Client
	name   string
	probe  func(ctx context.Context, ip string) bool

	mu    sync.Mutex
	known []kubeclient.Pod // nil until the first successful request
}

// newPoolers returns a finder for the pods of StatefulSet name.
func newPoolers(client *kubeclient.Client, name string) *Poolers {
	return &Poolers{client: client, name: name, probe: func(ctx context.Context, ip string) bool {
		return probePort(ctx, ip, PoolerProbePort)
	}}
}

// Addresses returns IP:PORT of each pooler that may have clients: those in the Service, and others that respond, such
// as a terminating one. While the API server is down it uses the last known pods, and fails only if there are none.
func (f *Poolers) Addresses(ctx context.Context) ([]string, error) {
	set := kubeclient.PodSet{API: f.client, Name: f.name, WithSurplus: true}
	lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	err := set.Refresh(lookup, true)
	f.mu.Lock()
	if err == nil {
		f.known = append([]kubeclient.Pod{}, set.Pods...)
	}
	set.Pods = slices.Clone(f.known)
	f.mu.Unlock()
	if set.Pods == nil {
		return nil, err
	}
	_ = set.ForEach(func(p *kubeclient.Pod) error {
		InService := err == nil && p.InService() && !p.MissingOrTerminating()
		if p.Status.PodIP != "" && !InService && !f.probe(ctx, p.Status.PodIP) {
			p.Status.PodIP = ""
		}
		return nil
	})
	var addresses []string
	for _, p := range set.Pods {
		if p.Status.PodIP != "" {
			addresses = append(addresses, net.JoinHostPort(p.Status.PodIP, poolerPort))
		}
	}
	return addresses, nil
}
