package kube

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// Kubernetes needs almost a minute to detect a failed node, and keeps routing new connections to that node's proxy in
// the meantime. The leader therefore probes the proxies and removes an unresponsive one from the Service. No other
// member changes the Service: during a partition, a proxy that a standby cannot reach may be the only one that reaches
// the primary. Standbys probe only so that they can act as soon as they are promoted.

const (
	proxyProbeInterval = 400 * time.Millisecond
	// proxyFailureThreshold is the number of consecutive failed probes after which a proxy is removed.
	proxyFailureThreshold = 2
	// proxyProblemDelay is how long all proxies must be unreachable before the leader reports a problem. A proxy has
	// an address some seconds before it listens.
	proxyProblemDelay = 20 * time.Second
)

// The ports that monitorProxies probes. They serve metrics, so that a probe opens no database connection.
const (
	HAProxyProbePort = "7000"
	PoolerProbePort  = "9127"
)

// monitorProxies maintains the Service membership of the proxies or poolers in StatefulSet name until ctx is canceled.
// The leader reports a problem if it cannot connect to port on any of them. The StatefulSet need not exist yet.
func monitorProxies(
	ctx context.Context, client *kubeclient.Client, env feature.Env, name, port string, isLeader func() bool,
) {
	m := proxyMonitor{
		set:      kubeclient.PodSet{API: client, Name: name, WithSurplus: true},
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
	set      kubeclient.PodSet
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

func (m *proxyMonitor) problemSource() string { return "kubernetes " + m.set.Name }

// refresh reads the proxies' addresses when they are due.
func (m *proxyMonitor) refresh(ctx context.Context, isLeader bool) {
	failed := func(p kubeclient.Pod) bool { return m.failures[p.Metadata.Name] > 0 }
	interval := leaderSyncInterval
	switch {
	case isLeader && m.lastError.Failed():
		interval = retryInterval // a terminating pooler accepts clients for only a few seconds
	case isLeader && slices.ContainsFunc(m.set.Pods, func(p kubeclient.Pod) bool { return p.Status.PodIP == "" }):
		interval = retryInterval // a proxy is starting, and clients may be waiting for it
	case !isLeader && !slices.ContainsFunc(m.set.Pods, failed):
		interval = standbySyncInterval // a failed probe shortens this, because the address may have changed
	}
	promoted := isLeader && !m.wasLeader // the previous leader may have changed the labels
	m.wasLeader = isLeader
	if !promoted && time.Since(m.refreshed) <= interval {
		return
	}
	m.refreshed = time.Now()
	previous := m.set.Pods
	err := m.set.Refresh(ctx, true)
	if kubeapi.IsStatus(err, http.StatusNotFound) {
		m.set.Pods, err = nil, nil
	} else if err != nil {
		m.set.Pods = previous
	}
	if m.lastError.Record(err) {
		m.log.Warn("could not read the proxy pods from Kubernetes; using their last known addresses", zap.Error(err))
	}
}

// probeAll returns the proxies that responded and are not terminating, and those that have reached the failure
// threshold.
func (m *proxyMonitor) probeAll(ctx context.Context) (healthy, failed []*kubeclient.Pod) {
	var mu sync.Mutex
	_ = m.set.ForEach(func(p *kubeclient.Pod) error {
		if p.Status.PodIP == "" {
			return nil
		}
		ok := m.probe(ctx, p.Status.PodIP)
		mu.Lock()
		defer mu.Unlock()
		if ok {
			m.failures[p.Metadata.Name] = 0
			if !p.MissingOrTerminating() {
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
		if !p.InService() && m.isReady(ctx, p) && m.label(ctx, p, "yes") {
			m.log.Info("added proxy to the Service", zap.String("pod", p.Metadata.Name))
		}
	}
	for i := range m.set.Pods {
		p := &m.set.Pods[i]
		terminating, unresponsive := p.MissingOrTerminating(), slices.Contains(failed, p)
		if !p.InService() || !terminating && !unresponsive {
			continue
		}
		// Even the last proxy must leave before its address does: an empty Service refuses clients, and they retry.
		if (terminating && unresponsive || m.anyServes(ctx, healthy)) && m.label(ctx, p, "no") {
			m.log.Info("removed proxy from the Service", zap.String("pod", p.Metadata.Name))
		}
	}
}

func (m *proxyMonitor) isReady(ctx context.Context, p *kubeclient.Pod) bool {
	return m.ready == nil || m.ready(ctx, p.Status.PodIP)
}

// anyServes reports whether one of the healthy proxies is ready and in the Service, so that a removal cannot empty the
// Service. It reads that pod again, because it may have been deleted since the last refresh.
func (m *proxyMonitor) anyServes(ctx context.Context, healthy []*kubeclient.Pod) bool {
	return slices.ContainsFunc(healthy, func(p *kubeclient.Pod) bool {
		return p.InService() && m.isReady(ctx, p) && m.set.API.ReadPod(ctx, p) == nil &&
			p.InService() && !p.MissingOrTerminating()
	})
}

// label sets ServesLabel if this member is still the leader, and reports whether it did. A failure is retried after
// the next probe.
func (m *proxyMonitor) label(ctx context.Context, p *kubeclient.Pod, value string) bool {
	return m.isLeader() && m.set.API.SetLabel(ctx, p, kubeclient.ServesLabel, value) == nil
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
			m.port, m.set.Name,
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
