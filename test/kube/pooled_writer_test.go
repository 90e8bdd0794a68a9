//go:build kube

package kube_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	corev1 "k8s.io/api/core/v1"
)

const (
	poolerService = fullName + "-pooler"
	// pinnedPooler keeps the pooler pods when the image changes.
	pinnedPooler = "pooler: {enabled: true, image: {tag: latest}, drainSeconds: 15}\n"
	// pooledWriteTimeout exceeds the longest pause of the poolers.
	pooledWriteTimeout = 80 * time.Second
)

// This test is not parallel, because any error fails it, including the timeouts of a saturated machine.
func TestKubePooler_WriterSeesNoErrorInPlannedChanges(t *testing.T) {
	nightly(t)
	r := newRelease(t, "pooler")
	r.valuesFiles = append(r.valuesFiles, chartDir+"/profiles/laptop.yaml")
	r.install(pinnedPooler)
	r.waitHealthy(3)
	r.waitForEtcd(3)
	r.waitForQuorumMode()
	r.waitForPoolers("localhost/pgha:latest")
	w := r.startWriter(poolerService, pooledWriteTimeout)
	w.checkCertificate(poolerService + "." + r.name + ".svc")
	r.helmTest()

	unnoticed := func(name string, scenario func()) {
		t.Helper()
		_, before, _ := w.counts()
		w.measure(name, scenario)
		if _, after, err := w.counts(); after > before {
			t.Errorf("%s: the writer had %d errors, the last one: %v", name, after-before, err)
		}
	}
	// changePrimary also checks that the scenario moved the primary, and that every pooler was paused for it.
	changePrimary := func(name string, scenario func(old *corev1.Pod)) {
		t.Helper()
		old, before, start := r.primary(), r.pauses(), time.Now()
		unnoticed(name, func() { scenario(old); r.waitForNewPrimary(old) })
		r.checkNoFailoverWarnings(name, start)
		for pooler, n := range r.pauses() {
			if n <= before[pooler] {
				t.Errorf("%s: %s was not paused", name, pooler)
			}
		}
	}
	switchOver := func(old *corev1.Pod) { r.must(r.exec(old, "pghactl", "switchover", "--force")) }
	changePrimary("switchover", switchOver)
	changePrimary("primary evicted", r.evict)
	changePrimary("image of the members and the proxy changed", func(*corev1.Pod) {
		r.runNotes(r.install(pinnedPooler+nextImage), " wait ")
	})
	r.checkEtcdWentFirst()
	for _, p := range r.pods("member") {
		if image := p.Spec.Containers[0].Image; image != "localhost/pgha:next" {
			t.Errorf("%s still has the image %s", p.Name, image)
		}
	}

	// Clients whose connections are shorter than drainSeconds do not notice new pooler pods either.
	w.reconnects.Store(true)
	unnoticed("poolers replaced", func() {
		r.install(nextImage + "pooler: {enabled: true, drainSeconds: 15}")
		r.waitForPoolers("localhost/pgha:next")
	})
	changePrimary("switchover with the new poolers", switchOver)
	w.verify()
}

// checkEtcdWentFirst checks that no member's pod was replaced before the last etcd pod.
func (r *release) checkEtcdWentFirst() {
	r.t.Helper()
	last := r.pod(fullName + "-etcd-0") // a StatefulSet is updated in descending order
	for _, p := range append(r.pods("etcd"), r.pods("member")...) {
		r.t.Logf("%s was created at %s, and is ready since %s", p.Name, p.CreationTimestamp.Format(time.TimeOnly),
			readySince(&p).Format(time.TimeOnly))
	}
	for _, p := range r.pods("member") {
		if !last.CreationTimestamp.Before(&p.CreationTimestamp) {
			r.t.Errorf("%s was replaced before %s", p.Name, last.Name)
		}
	}
}

// evict evicts a pod as a drain does, which its disruption budget must allow.
func (r *release) evict(p *corev1.Pod) {
	r.t.Helper()
	r.waitFor("the eviction of "+p.Name, func() error {
		eviction := fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, p.Name)
		_, err := r.run(eviction, "kubectl", "create", "--raw", r.path("pods/"+p.Name+"/eviction"), "--filename", "-")
		return err
	})
}

// waitForPoolers waits until two poolers with this image are in the Service.
func (r *release) waitForPoolers(image string) {
	r.t.Helper()
	r.waitFor("two poolers", func() error {
		serving := 0
		for _, p := range r.pods("pooler") {
			if p.Labels["serves"] == "yes" && p.Spec.Containers[0].Image == image && !readySince(&p).IsZero() {
				serving++
			}
		}
		if serving != 2 {
			return fmt.Errorf("%d are serving", serving)
		}
		return nil
	})
}

var pausesMetric = regexp.MustCompile(`(?m)^pgha_pooler_pauses_total\S* (\d+)$`)

// pauses returns the number of pauses in the metrics of each pooler.
func (r *release) pauses() map[string]int {
	r.t.Helper()
	out := map[string]int{}
	for _, p := range r.pods("pooler") {
		client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: dialFrom(&p), DisableKeepAlives: true}}
		resp, err := client.Get("http://127.0.0.1:9127/metrics")
		r.must("", err)
		text, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		out[p.Name] = 0
		for _, match := range pausesMetric.FindAllStringSubmatch(r.must(string(text), err), -1) {
			n, _ := strconv.Atoi(match[1])
			out[p.Name] += n
		}
	}
	return out
}

// checkCertificate checks that the server requires TLS, and presents a certificate for host from the cluster's CA.
func (w *writer) checkCertificate(host string) {
	t := w.r.t
	t.Helper()
	var secret corev1.Secret
	w.r.get("secrets/"+fullName+"-cluster-secret", &secret)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(secret.Data["ca.crt"])
	for _, settings := range []*tls.Config{{RootCAs: roots, ServerName: host}, nil} {
		config, err := pgx.ParseConfig(*w.dsn.Load())
		w.r.must("", err)
		config.DialFunc, config.TLSConfig = w.dial, settings
		conn, err := pgx.ConnectConfig(t.Context(), config)
		if err == nil {
			conn.Close(t.Context())
		}
		if (err == nil) != (settings != nil) {
			t.Errorf("connection with TLS = %t: got error %v", settings != nil, err)
		}
	}
}
