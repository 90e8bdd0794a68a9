//go:build kube

package kube_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

const (
	// noTimeout is the timeout of a client that has none.
	noTimeout = time.Hour
	// hang tells a wait for an address that is gone, or for a member that is gone, from a slow machine. Those waits
	// end only with a TCP timeout or the lease.
	hang = defaultTTL / 2
)

// This test is not parallel, because it drains a node. It logs how long each change kept a session waiting.
func TestKubePlannedChanges_ClientWithoutTimeoutsNeverHangs(t *testing.T) {
	nightly(t)
	t.Run("small", func(t *testing.T) { runPlannedChanges(t, withoutEtcd+withoutProxy, fullName) })
	t.Run("proxies", func(t *testing.T) {
		runPlannedChanges(t, "pooler: {enabled: true, drainSeconds: 5}\n", fullName, poolerService)
	})
}

func runPlannedChanges(t *testing.T, layout string, services ...string) {
	r := newRelease(t, "planned")
	r.valuesFiles = append(r.valuesFiles, chartDir+"/profiles/laptop.yaml", r.writeValues(layout))
	r.install("")
	r.waitHealthy(3)
	r.waitForDefaultDurability()
	var writers []*writer
	for _, service := range services {
		w := r.startWriter(service, noTimeout)
		w.reconnects.Store(true)
		writers = append(writers, w)
	}
	f := &figures{}
	defer func() { t.Log("\n", f) }()
	change := func(name string, members int, run func()) {
		t.Helper()
		waits := map[string]time.Duration{}
		// An empty Service refuses by ICMP, whose rate the kernel limits.
		stop := func() time.Duration { return 0 }
		if members > 1 && len(r.pods("member")) > 1 {
			stop = r.probeResponses(fullName + "-replica")
		}
		run()
		r.waitHealthy(members)
		if members > 1 {
			r.waitForDefaultDurability()
		}
		if waits["a response from a standby"] = stop(); members == 1 {
			clear(waits)
		}
		for _, w := range writers {
			w.waitForWrites(20)
			waits["a commit through "+w.service] = w.longestSessionWait()
		}
		for what, wait := range waits {
			if f.add(t, name+": "+what, wait); wait >= hang {
				t.Errorf("%s: a client waited %v for %s", name, wait, what)
			}
		}
	}
	standby := func() string {
		return r.kubectl("get", "pods", "--selector", "role=replica", "--output", "jsonpath={.items[0].metadata.name}")
	}
	scale := func(values string) func() { return func() { r.install(nextImage + values) } }

	change("primary deleted", 3, func() { r.replacePod(r.primary().Name) })
	r.waitForRoleChangeEvent(r.primary().Name)
	change("standby deleted", 3, func() { r.replacePod(standby()) })
	change("primary's node drained", 3, r.drainPrimary)
	change("rolling update", 3, func() { r.runNotes(r.install(nextImage), " wait ") })
	if len(services) > 1 {
		r.waitForPoolers("localhost/pgha:next")
		r.kubectl("rollout", "status", "statefulset/"+fullName+"-proxy", waitFlag)
		change("proxy deleted", 3, func() { r.replacePod(fullName + "-proxy-0") })
		change("pooler deleted", 3, func() { r.replacePod(poolerService + "-0"); r.waitForPoolers("localhost/pgha:next") })
		change("proxies and poolers scaled down", 3, func() {
			r.install(nextImage + "proxy: {replicas: 1}\npooler: {replicas: 1}")
			r.kubectl("wait", "--for=delete", "pod/"+fullName+"-proxy-1", "pod/"+poolerService+"-1", waitFlag)
		})
	}
	change("switchover", 3, func() { r.switchTo(fullName + "-2") })
	change("scaled to 1, without the primary", 1, scale(singleMember))
	change("scaled to 3", 3, scale(""))
	change("scaled to 1, with the primary", 1, scale(singleMember))

	if advice := r.kubectl("get", "events", "--output", "jsonpath={.items[*].message}"); strings.Contains(advice, "pgha-agent init") {
		t.Errorf("an Event has advice for hosts: %s", advice)
	}
	for _, w := range writers {
		w.verify()
	}
}

// replacePod deletes a pod, and waits until its successor is ready.
func (r *release) replacePod(name string) {
	r.t.Helper()
	old := r.pod(name)
	r.kubectl("delete", "pod", name, "--wait=false")
	r.waitFor("a new "+name, func() error {
		var p corev1.Pod
		if err := r.api.get(r.path("pods/"+name), &p); err != nil || p.UID != old.UID && !readySince(&p).IsZero() {
			return err
		}
		return errors.New("not ready")
	})
}

func (r *release) waitForRoleChangeEvent(pod string) {
	r.t.Helper()
	r.waitFor("the Event of the switchover", func() error {
		var events corev1.EventList
		r.get("events?fieldSelector=reason=Switchover,involvedObject.name="+pod, &events)
		if len(events.Items) != 1 || !strings.Contains(events.Items[0].Message, pod+" promoted") {
			return fmt.Errorf("got %v", events.Items)
		}
		return nil
	})
}

// probeResponses opens five connections per second until stop is called. stop returns the longest time that one of them
// waited to be accepted or refused.
func (r *release) probeResponses(service string) (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(r.t.Context())
	dial, address := dialFrom(r.pod("client")), r.serviceAddress(service)
	var wg sync.WaitGroup
	var mu sync.Mutex
	var longest time.Duration
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(2 * writeInterval) {
			wg.Go(func() {
				start := time.Now()
				_ = sendSSLRequest(dial, address, hang)
				mu.Lock()
				defer mu.Unlock()
				longest = max(longest, time.Since(start))
			})
		}
	})
	return func() time.Duration { cancel(); wg.Wait(); return longest }
}
