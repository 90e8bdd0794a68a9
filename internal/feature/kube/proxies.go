package kube

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// Kubernetes needs almost a minute to detect a failed node, and keeps routing new connections to that node's proxy in
// the meantime. The leader therefore probes the proxies and removes an unresponsive one from the Service. No other
// member changes the Service: during a partition, a proxy that a standby cannot reach may be the only one that reaches
// the primary. Standbys probe only so that they can act as soon as they are promoted.

// servesLabel is "yes" from a proxy's first successful probe until it fails or terminates. The Service selects on this
// label and ignores readiness.
const servesLabel = "serves"

const (
	proxyProbeInterval = 400 * time.Millisecond
	// proxyFailureThreshold is the number of consecutive failed probes after which a proxy is removed.
	proxyFailureThreshold = 2
	// proxyProblemDelay is how long all proxies must be unreachable before the leader reports a problem. A proxy has
	// an address some seconds before it listens.
	proxyProblemDelay = 20 * time.Second
)

// The ports that MonitorProxies probes. They serve metrics, so that a probe opens no database connection.
const (
	HAProxyProbePort = "7000"
	PoolerProbePort  = "9127"
)

// MonitorProxies maintains the Service membership of the proxies or poolers in StatefulSet name until ctx is canceled.
// The leader reports a problem if it cannot connect to port on any of them. The StatefulSet need not exist yet.
func (c *Client) MonitorProxies(ctx context.Context, env feature.Env, name, port string, isLeader func() bool) {
	m := proxyMonitor{
		set:      podSet{api: c, name: name, withSurplus: true},
		failures: map[string]int{}, port: port, problems: env.Problems, log: env.Log, isLeader: isLeader,
		probe: func(ctx context.Context, ip string) bool { return probePort(ctx, ip, port) },
	}
	if port == PoolerProbePort {
		m.ready = func(ctx context.Context, ip string) bool { return probeReady(ctx, ip, port) }
	}
	defer env.Problems.Clear(m.problemSource())
	for ok := true; ok; ok = env.Tick(ctx, proxyProbeInterval) {
		m.reconcile(ctx)
	}
}

type proxyMonitor struct {
	set      podSet
	port     string
	isLeader func() bool
	probe    func(ctx context.Context, ip string) bool
	problems problem.Reporter
	log      *zap.Logger
	// ready, if not nil, must also be true before a pod is added or takes the place of another. A new pooler listens
	// before it has a route to the primary, and would reject its first clients.
	ready func(ctx context.Context, ip string) bool

	wasLeader        bool
	refreshed        time.Time
	failures         map[string]int // consecutive failed probes, by pod
	lastError        feature.LastError
	unreachableSince time.Time // zero unless all probes of the leader fail
}

func (m *proxyMonitor) problemSource() string { return "kubernetes " + m.set.name }

// refresh reads the proxies' addresses when they are due.
func (m *proxyMonitor) refresh(ctx context.Context, isLeader bool) {
	interval := leaderSyncInterval
	switch {
	case isLeader && m.lastError.Failed():
		interval = retryInterval // a terminating pooler accepts clients for only a few seconds
	case isLeader && slices.ContainsFunc(m.set.pods, func(p pod) bool { return p.Status.PodIP == "" }):
		interval = retryInterval // a proxy is starting, and clients may be waiting for it
	case !isLeader && !slices.ContainsFunc(m.set.pods, func(p pod) bool { return m.failures[p.Metadata.Name] > 0 }):
		interval = standbySyncInterval // a failed probe shortens this, because the address may have changed
	}
	promoted := isLeader && !m.wasLeader // the previous leader may have changed the labels
	m.wasLeader = isLeader
	if !promoted && time.Since(m.refreshed) <= interval {
		return
	}
	m.refreshed = time.Now()
	previous := m.set.pods
	err := m.set.refresh(ctx, true)
	if isStatus(err, http.StatusNotFound) {
		m.set.pods, err = nil, nil
	} else if err != nil {
		m.set.pods = previous
	}
	if m.lastError.Record(err) {
		m.log.Warn("could not read the proxy pods from Kubernetes; using their last known addresses", zap.Error(err))
	}
}

// probeAll returns the proxies that responded and are not terminating, and those that have reached the failure
// threshold.
func (m *proxyMonitor) probeAll(ctx context.Context) (healthy, failed []*pod) {
	var mu sync.Mutex
	_ = m.set.forEach(func(p *pod) error {
		if p.Status.PodIP == "" {
			return nil
		}
		ok := m.probe(ctx, p.Status.PodIP)
		mu.Lock()
		defer mu.Unlock()
		if ok {
			m.failures[p.Metadata.Name] = 0
			if !p.missingOrTerminating() {
				healthy = append(healthy, p)
			}
			return nil
		}
		m.failures[p.Metadata.Name]++
		if m.failures[p.Metadata.Name] >= proxyFailureThreshold {
			failed = append(failed, p)
		}
		return nil
	})
	return healthy, failed
}

func (m *proxyMonitor) reconcile(ctx context.Context) {
	isLeader := m.isLeader()
	m.refresh(ctx, isLeader)
	healthy, failed := m.probeAll(ctx)
	m.reportUnreachable(isLeader && len(healthy) == 0 && len(failed) > 0)
	if !isLeader {
		return
	}
	for _, p := range healthy {
		if !p.inService() && m.isReady(ctx, p) && m.label(ctx, p, "yes") {
			m.log.Info("added proxy to the Service", zap.String("pod", p.Metadata.Name))
		}
	}
	for i := range m.set.pods {
		p := &m.set.pods[i]
		terminating, unresponsive := p.missingOrTerminating(), slices.Contains(failed, p)
		if !p.inService() || !terminating && !unresponsive {
			continue
		}
		// Even the last proxy must leave before its address does: an empty Service refuses clients, and they retry.
		if (terminating && unresponsive || m.anyServes(ctx, healthy)) && m.label(ctx, p, "no") {
			m.log.Info("removed proxy from the Service", zap.String("pod", p.Metadata.Name))
		}
	}
}

func (p pod) inService() bool { return p.Metadata.Labels[servesLabel] == "yes" }

func (m *proxyMonitor) isReady(ctx context.Context, p *pod) bool {
	return m.ready == nil || m.ready(ctx, p.Status.PodIP)
}

// anyServes reports whether one of the healthy proxies is ready and in the Service, so that a removal cannot empty the
// Service. It reads that pod again, because it may have been deleted since the last refresh.
func (m *proxyMonitor) anyServes(ctx context.Context, healthy []*pod) bool {
	return slices.ContainsFunc(healthy, func(p *pod) bool {
		return p.inService() && m.isReady(ctx, p) && m.set.api.podRequest(ctx, http.MethodGet, p, nil) == nil &&
			p.inService() && !p.missingOrTerminating()
	})
}

// label sets servesLabel if this member is still the leader, and reports whether it did. A failure is retried after
// the next probe.
func (m *proxyMonitor) label(ctx context.Context, p *pod, value string) bool {
	return m.isLeader() && m.set.api.setLabel(ctx, p, servesLabel, value) == nil
}

func (m *proxyMonitor) reportUnreachable(unreachable bool) {
	switch {
	case !unreachable && !m.unreachableSince.IsZero():
		m.unreachableSince = time.Time{}
		m.problems.Clear(m.problemSource())
	case !unreachable:
	case m.unreachableSince.IsZero():
		m.unreachableSince = time.Now()
	case time.Since(m.unreachableSince) >= proxyProblemDelay:
		m.problems.Set(m.problemSource(), Codes().New(ProxyUnreachable,
			"could not connect to port %s of any pod of %s, so its Service may have no endpoints",
			m.port, m.set.name,
		).WithRemedy("check that these pods run and that NetworkPolicies allow the members to reach that port"))
	}
}

func probePort(ctx context.Context, ip, port string) bool {
	d := net.Dialer{Timeout: proxyProbeInterval / 2}
	conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
	if err != nil {
		return false
	}
	return conn.Close() == nil
}

// probeReady reports whether a pooler responds to GET /ready with status 200.
func probeReady(ctx context.Context, ip, port string) bool {
	ctx, cancel := context.WithTimeout(ctx, proxyProbeInterval)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(ip, port)+"/ready", nil)
	if err != nil {
		return false
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		return false
	}
	_ = response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// poolerPort is PgBouncer's port in the chart's pods.
const poolerPort = "6432"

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
	set := podSet{api: f.api, name: f.name, withSurplus: true}
	lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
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
