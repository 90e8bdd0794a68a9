//go:build kube

package kube_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// figures collects measurements and prints the median and worst value of each as a table.
type figures struct {
	names []string
	all   map[string][]time.Duration
}

func (f *figures) add(t *testing.T, name string, d time.Duration) {
	if f.all == nil {
		f.all = map[string][]time.Duration{}
	}
	if !slices.Contains(f.names, name) {
		f.names = append(f.names, name)
	}
	f.all[name] = append(f.all[name], d)
	t.Logf("%s: %d ms", name, d.Milliseconds())
}

func (f *figures) String() string {
	var b strings.Builder
	b.WriteString("| | runs | median | worst |\n|---|---|---|---|\n")
	for _, name := range f.names {
		all := slices.Sorted(slices.Values(f.all[name]))
		fmt.Fprintf(&b, "| %s | %d | %.2f s | %.2f s |\n", name, len(all), all[len(all)/2].Seconds(), all[len(all)-1].Seconds())
	}
	return b.String()
}

// runs returns how often each measurement is repeated.
func runs() int {
	n, _ := strconv.Atoi(os.Getenv("PGHA_RUNS"))
	return max(n, 1)
}

// TestBench_Faults measures the outage that clients see for each fault. `make bench NAME=kube` runs it; use an idle machine.
func TestBench_Faults(t *testing.T) {
	r := newRelease(t, "figures")
	// Repeated failovers would lengthen the timeouts of later runs.
	r.valuesFiles = append(r.valuesFiles, r.writeValues("settings: {pgha: {failover_backoff: 0}}"))
	f := &figures{}
	defer func() { fmt.Println(f) }()
	for i := range runs() {
		if i > 0 {
			r.uninstall()
			r.kubectl("delete", "pvc,secret", "--selector", "app.kubernetes.io/instance=pg")
		}
		start := time.Now()
		r.install("")
		r.startWriter(fullName, time.Second).stop()
		f.add(t, "from installation to the first write", time.Since(start))
		r.waitHealthy(3)
	}
	for _, mode := range []struct{ name, values string }{{"asynchronous", asyncMode}, {"quorum", quorumMode}} {
		r.runNotes(r.install(mode.values), " wait ")
		if mode.values == quorumMode {
			r.waitForQuorumMode()
		}
		w := r.startWriter(fullName, time.Second)
		for i := range runs() {
			for _, s := range []struct {
				name string
				run  func()
			}{
				{"switchover", r.switchover},
				{"primary's node drained", r.drainPrimary},
				{"rolling update of all pods", func() {
					r.runNotes(r.install(fmt.Sprintf("%spodAnnotations: {run: %s-%d}", mode.values, mode.name, i)), " wait ")
				}},
				{"primary's container killed", func() { r.signal(r.primary(), syscall.SIGKILL) }},
				{"primary's node powered off", func() { r.powerOffPrimary(f, mode.name) }},
			} {
				r.waitForEtcd(3)
				longest, _ := w.measure(s.name, s.run)
				f.add(t, mode.name+": "+s.name, longest)
			}
		}
		if mode.values == quorumMode {
			w.verify() // an asynchronous failover may lose commits
		}
		w.stop()
	}
}

func (r *release) switchover() {
	r.t.Helper()
	old := r.primary()
	r.must(r.exec(old, "pghactl", "switchover", "--leader", old.Name, "--force"))
	r.waitForNewPrimary(old)
}

// powerOffPrimary powers off the primary's node and measures how long new connections to each Service keep hanging.
func (r *release) powerOffPrimary(f *figures, mode string) {
	r.t.Helper()
	old, client := r.primary(), r.pod("client")
	proxy, role := r.probeService(client, fullName), r.probeService(client, fullName+"-primary")
	r.must(r.run("", kubeScript, "off", nodeNumber(old)))
	r.waitForNewPrimary(old)
	time.Sleep(3 * time.Second) // keep probing while the Services converge
	f.add(r.t, mode+": last hanging connection after power loss, through the proxy", proxy())
	f.add(r.t, mode+": last hanging connection after power loss, through the role Service", role())
	r.must(r.run("", kubeScript, "on", nodeNumber(old)))
}

// probeService opens ten connections per second until stop is called. stop returns the start time, relative to this
// call, of the last connection that received no response within a second.
func (r *release) probeService(client *corev1.Pod, service string) (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(r.t.Context())
	address, start := r.serviceAddress(service), time.Now()
	var wg sync.WaitGroup
	var mu sync.Mutex
	var last time.Duration
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			wg.Go(func() {
				at := time.Since(start)
				err := sendSSLRequest(dialFrom(client), address, time.Second)
				if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) {
					mu.Lock()
					last = max(last, at)
					mu.Unlock()
				}
			})
		}
	})
	return func() time.Duration { cancel(); wg.Wait(); return last }
}
