package kube

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// poolerPort is PgBouncer's port in the chart's pods.
	poolerPort = "6432"
	// poolerLookupTimeout limits how long an API server that is down delays a planned leader change.
	poolerLookupTimeout = time.Second
)

// Poolers finds the pods of a StatefulSet of poolers. DNS cannot do that, because its caches keep the address of a
// replaced pod for 30 seconds. It is safe for concurrent use.
type Poolers struct {
	api   *Client
	name  string
	probe func(ctx context.Context, ip string) bool

	mu    sync.Mutex
	known []pod // nil until the first successful request
}

// Poolers returns a finder for the pods of StatefulSet name.
func (c *Client) Poolers(name string) *Poolers {
	return &Poolers{api: c, name: name, probe: func(ctx context.Context, ip string) bool {
		return probePort(ctx, ip, PoolerProbePort)
	}}
}

// Addresses returns IP:PORT of each pooler that may have clients: those in the Service, and others that respond, such
// as a terminating one. While the API server is down it uses the last known pods, and fails only if there are none.
func (f *Poolers) Addresses(ctx context.Context) ([]string, error) {
	set := podSet{api: f.api, name: f.name}
	lookup, cancel := context.WithTimeout(ctx, poolerLookupTimeout)
	defer cancel()
	err := set.refresh(lookup, true)
	f.mu.Lock()
	if err == nil {
		f.known = append([]pod{}, set.pods...)
	}
	set.pods = slices.Clone(f.known)
	f.mu.Unlock()
	if set.pods == nil {
		return nil, err
	}
	_ = set.forEach(func(p *pod) error {
		inService := err == nil && p.inService() && !p.missingOrTerminating()
		if p.Status.PodIP != "" && !inService && !f.probe(ctx, p.Status.PodIP) {
			p.Status.PodIP = ""
		}
		return nil
	})
	var addresses []string
	for _, p := range set.pods {
		if p.Status.PodIP != "" {
			addresses = append(addresses, net.JoinHostPort(p.Status.PodIP, poolerPort))
		}
	}
	return addresses, nil
}
