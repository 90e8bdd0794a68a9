//go:build kube

package kube_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	corev1 "k8s.io/api/core/v1"
)

// A standby and a proxy are cut off from the other pods, as on a partitioned node that still reaches the API server.
func TestKubeProxies_PartitionNeverEmptiesService(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "partition")
	// Each side has one member and one proxy, and reaches the store. An asynchronous standby starts no vote.
	r.install("replicas: 2\n" + asyncMode + withoutEtcd)
	r.waitHealthy(2)
	const near, far = fullName + "-proxy-0", fullName + "-proxy-1"
	r.waitForServing(near, "yes")
	r.waitForServing(far, "yes")
	primary, client := r.primary(), r.pod("client")
	standby := r.standbyOf(primary)

	// awaitClose lasts up to one ttl, in which the Service must keep the proxy on the primary's side.
	awaitClose := func(closed <-chan struct{}) {
		t.Helper()
		r.waitFor("HAProxy to close its session to the unreachable primary", func() error {
			if label := r.pod(near).Labels["serves"]; label != "yes" {
				t.Fatalf("%s has the label serves=%s", near, label)
			}
			select {
			case <-closed:
				return nil
			default:
				return errors.New("the session is open")
			}
		})
	}
	nearSession, farSession := r.openSession(client, r.pod(near)), r.openSession(client, r.pod(far))
	r.dropPackets(standby, "-s "+primary.Status.PodIP, "-s "+r.pod(near).Status.PodIP)
	reconnect := r.dropPackets(r.pod(far), "-s "+primary.Status.PodIP)
	r.waitForServing(far, "no")
	for name, want := range map[string]bool{near: false, far: true} {
		if err := connects(standby, r.pod(name).Status.PodIP+":7000"); (err == nil) != want {
			t.Fatalf("connection from the standby to %s: got %v, want success = %t", name, err, want)
		}
	}
	awaitClose(farSession)
	if log := r.logSince(standby, time.Time{}); strings.Contains(log, " the Service") {
		t.Errorf("the standby has changed the Service:\n%s", log)
	}
	for range 20 {
		r.must("", sendSSLRequest(dialFrom(client), r.serviceAddress(fullName), defaultWriteTimeout))
	}

	// The last endpoint stays even if the leader cannot reach it, until another one can take its place.
	r.dropPackets(r.pod(near), "-s "+primary.Status.PodIP)
	awaitClose(nearSession)
	reconnect()
	r.waitForServing(near, "no")
	if label := r.pod(far).Labels["serves"]; label != "yes" {
		t.Errorf("the Service is empty: %s has the label serves=%s", far, label)
	}
}

// Neither etcd nor the standbys' agents reach the primary's agent for some seconds. The standbys still reach
// PostgreSQL, so there is no failover.
func TestKubeRouting_UnconfirmedPrimaryKeepsSessions(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "unconfirmed")
	r.install(addPooler)
	writers := []*writer{r.startWriter(fullName, time.Minute), r.startWriter(poolerService, time.Minute)}
	r.waitHealthy(3)
	r.waitForEtcd(3)
	r.waitForQuorumMode()
	primary := r.primary()
	var before []int
	for _, w := range writers {
		w.waitForWrites(20)
		_, failed, _ := w.counts()
		before = append(before, failed)
	}

	dropped := []string{"-p tcp --sport 2379"}
	for _, p := range r.pods("member") {
		if p.Name != primary.Name {
			dropped = append(dropped, "-p tcp --dport 8008 -s "+p.Status.PodIP)
		}
	}
	reconnect := r.dropPackets(primary, dropped...)
	r.waitFor("a failed health check", func() error { return failsPrimaryCheck(primary) })
	// The fault must outlast the failover timeout, after which HAProxy would act on a 503.
	writers[0].waitForWrites(1)
	err := sendSSLRequest(dialFrom(r.pod("client")), r.serviceAddress(fullName), failoverTimeout+500*time.Millisecond)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a new connection did not wait: %v", err)
	}
	r.must("", failsPrimaryCheck(primary))
	reconnect()

	for i, w := range writers {
		w.waitForWrites(20)
		if _, failed, err := w.counts(); failed > before[i] {
			t.Errorf("%s: the writer had %d errors, the last one: %v", w.service, failed-before[i], err)
		}
		w.verify()
	}
}

// failsPrimaryCheck returns nil if an ordinary request of /primary returns 503.
func failsPrimaryCheck(p *corev1.Pod) error {
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: dialFrom(p), DisableKeepAlives: true}}
	resp, err := client.Get("http://127.0.0.1:8008/primary")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusServiceUnavailable {
		return fmt.Errorf("/primary returned %d on %s", resp.StatusCode, p.Name)
	}
	return nil
}

// failoverWarning matches the log messages that make an operator look for a failure of the leader.
var failoverWarning = regexp.MustCompile(`.*(WARN|ERROR).*(is lost;|leader lost|leader is unreachable|voted for|failover: leader).*`)

// checkNoFailoverWarnings checks the logs of the members' current pods.
func (r *release) checkNoFailoverWarnings(scenario string, since time.Time) {
	r.t.Helper()
	for _, p := range r.pods("member") {
		for _, line := range failoverWarning.FindAllString(r.logSince(&p, since), -1) {
			r.t.Errorf("%s: %s logged: %s", scenario, p.Name, line)
		}
	}
}

// logSince returns the log of the pod's main container.
func (r *release) logSince(p *corev1.Pod, since time.Time) string {
	r.t.Helper()
	path := "pods/" + p.Name + "/log?container=" + p.Spec.Containers[0].Name
	if !since.IsZero() {
		path += "&sinceTime=" + since.UTC().Format(time.RFC3339)
	}
	code, log, err := r.api.request(r.api.token, http.MethodGet, r.path(path), "")
	if err != nil || code != http.StatusOK {
		r.t.Fatalf("could not read the log of %s: %d %s %v", p.Name, code, log, err)
	}
	return string(log)
}

func (r *release) waitForServing(proxy, want string) {
	r.t.Helper()
	r.waitFor(fmt.Sprintf("serves=%s on %s", want, proxy), func() error {
		if p := r.pod(proxy); p.Labels["serves"] != want || containerID(p) == "" {
			return fmt.Errorf("the labels are %v", p.Labels)
		}
		return nil
	})
}

// standbyOf returns the other one of two members.
func (r *release) standbyOf(primary *corev1.Pod) *corev1.Pod {
	r.t.Helper()
	if primary.Name == fullName+"-0" {
		return r.pod(fullName + "-1")
	}
	return r.pod(fullName + "-0")
}

// dropPackets drops the pod's incoming packets that fit any of the iptables matches, until reconnect is called.
func (r *release) dropPackets(p *corev1.Pod, matches ...string) (reconnect func()) {
	r.t.Helper()
	iptables := func(commands string) {
		r.must(r.run("", "nsenter", "--target", strconv.Itoa(r.pid(p)), "--net", "sh", "-ec", commands))
	}
	iptables("iptables -A INPUT " + strings.Join(matches, " -j DROP; iptables -A INPUT ") + " -j DROP")
	return func() { iptables("iptables -F") }
}

// connects returns nil if a TCP connection from the pod succeeds within two seconds.
func connects(from *corev1.Pod, address string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	conn, err := dialFrom(from)(ctx, "tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// openSession logs in through one proxy. The channel is closed when that session ends.
func (r *release) openSession(client, proxy *corev1.Pod) <-chan struct{} {
	r.t.Helper()
	config, err := pgx.ParseConfig("user=admin dbname=app sslmode=require host=" + proxy.Status.PodIP)
	r.must("", err)
	config.DialFunc, config.Password = dialFrom(client), r.secretKey(fullName+"-credentials", "admin")
	var conn *pgx.Conn
	r.waitFor("a session through "+proxy.Name, func() error {
		conn, err = pgx.ConnectConfig(r.t.Context(), config)
		return err
	})
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		_, _ = conn.WaitForNotification(r.t.Context()) // none is sent
		_ = conn.Close(r.t.Context())
	}()
	return closed
}
