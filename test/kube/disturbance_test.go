//go:build kube

package kube_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
)

// The tests in this file are not parallel, because a node's fault affects all releases.

func TestKubeNode_PauseKeepsSessionsAndPowerLossFailsOver(t *testing.T) {
	nightly(t)
	disturbNodes(t, 1)
}

// TestBench_Nodes measures the outages of both faults. Use an idle machine.
func TestBench_Nodes(t *testing.T) { disturbNodes(t, runs()) }

// disturbNodes pauses the primary's node and cuts its power, while clients write as the guide recommends.
func disturbNodes(t *testing.T, rounds int) {
	f := &figures{}
	defer func() { fmt.Println(f) }()
	for _, layout := range []struct{ name, values string }{{"default", ""}, {"three-pods", withoutEtcd + withoutProxy}} {
		t.Run(layout.name, func(t *testing.T) {
			r := newRelease(t, layout.name)
			r.clientOptions = documentedClientOptions(t)
			values := layout.values + "antiAffinity: required\n" // one node must not hold two members
			if rounds > 1 {
				values += "settings: {pgha: {failover_backoff: 0}}\n" // repeated failovers would lengthen the timeouts
			}
			r.install(values)
			w := r.startWriter(fullName, time.Minute) // only the TCP timeouts end a session
			measure := func(name string, fault func()) {
				r.waitHealthy(3)
				r.waitForQuorumMode()
				if layout.values == "" {
					r.waitForEtcd(3)
					r.waitForProxiesInService(2)
				}
				name = layout.name + ": " + name
				w.takeSessionGap()
				longest, _ := w.measure(name, fault)
				f.add(t, name+", until a session writes", longest)
				f.add(t, name+", until all sessions write", w.takeSessionGap())
			}
			for range rounds {
				for range 3 {
					measure("pause of 2 s", func() { r.pausePrimaryNode(w) })
				}
				measure("power loss", func() { r.cutPrimaryPower(w) })
			}
			w.verify()
		})
	}
}

// pausePrimaryNode pauses the node for 2 s, and checks that the timeline and all sessions continue.
func (r *release) pausePrimaryNode(w *writer) {
	r.t.Helper()
	const timeline = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8), pg_postmaster_start_time()"
	old := r.primary()
	before := r.must(r.psql(old, timeline))
	_, errorsBefore, _ := w.counts()
	w.outage()
	r.must(r.run("", kubeScript, "pause", nodeNumber(old), "2"))
	r.waitHealthy(3)
	if w.longestGap() < 2*time.Second-writeInterval {
		r.t.Errorf("the pause stopped the writes for only %s", w.longestGap())
	}
	if after, err := r.psql(old, timeline); after != before {
		r.t.Errorf("the primary changed from %q to %q: %v", before, after, err)
	}
	if _, n, err := w.counts(); n > errorsBefore {
		r.t.Errorf("%d sessions failed: %v", n-errorsBefore, err)
	}
}

// cutPrimaryPower keeps the primary's node off until every session writes again.
func (r *release) cutPrimaryPower(w *writer) {
	r.t.Helper()
	old := r.primary()
	proxy := slices.ContainsFunc(r.pods("proxy"), func(p corev1.Pod) bool { return p.Spec.NodeName == old.Spec.NodeName })
	r.t.Logf("the primary's node has a proxy: %t", proxy)
	r.must(r.run("", kubeScript, "off", nodeNumber(old)))
	defer func() { r.must(r.run("", kubeScript, "on", nodeNumber(old))) }()
	r.waitForNewPrimary(old)
	r.waitFor("all sessions on the new primary", func() error {
		out, err := r.psql(r.primary(), "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'INSERT INTO ledger%'")
		if out != strconv.Itoa(sessions) {
			return errors.Join(fmt.Errorf("found %q", out), err)
		}
		return nil
	})
	w.waitForWrites(20)
}

func (r *release) waitForProxiesInService(n int) {
	r.t.Helper()
	r.waitFor("the proxies", func() error {
		if serving := slices.DeleteFunc(r.pods("proxy"), func(p corev1.Pod) bool { return p.Labels["serves"] != "yes" }); len(serving) != n {
			return fmt.Errorf("%d are in the Service", len(serving))
		}
		return nil
	})
}

func (w *writer) longestGap() (longest time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.gaps {
		longest = max(longest, g.Duration)
	}
	return longest
}

// takeSessionGap returns longestSessionGap and resets it.
func (w *writer) takeSessionGap() (longest time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	longest, w.longestSessionGap = w.longestSessionGap, 0
	return longest
}

// documentedClientOptions returns the parameters of the guide's connection string.
func documentedClientOptions(t *testing.T) url.Values {
	t.Helper()
	u, err := url.Parse(regexp.MustCompile(`postgresql://admin@pg-pgha/\S+`).FindString(readFile(t, "../../docs/how-to/kubernetes.md")))
	if err != nil || !u.Query().Has("tcp_user_timeout") {
		t.Fatalf("the guide has no connection string with timeouts: %v, %v", u, err)
	}
	return u.Query()
}

// withTCPOptions applies the TCP settings among the parameters as libpq does.
func withTCPOptions(dial dialFunc, parameters url.Values) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		socket, err := conn.(*net.TCPConn).SyscallConn()
		if err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		var errs []error
		err = socket.Control(func(fd uintptr) {
			for name, option := range map[string]int{
				"tcp_user_timeout": unix.TCP_USER_TIMEOUT, "keepalives_idle": unix.TCP_KEEPIDLE, "keepalives_interval": unix.TCP_KEEPINTVL,
			} {
				if value, missing := strconv.Atoi(parameters.Get(name)); missing == nil {
					errs = append(errs, unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value))
				}
			}
		})
		if err := errors.Join(append(errs, err)...); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		return conn, nil
	}
}
