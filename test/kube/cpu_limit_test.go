//go:build kube

package kube_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// A CPU limit also throttles the fencer, which cannot raise its priority in a pod. With the agent stopped, etcd frozen
// and 64 busy backends, no write may be acknowledged once another member could become the leader. This test is not
// parallel, because it measures time.
func TestKubeFencer_MeetsDeadlineUnderCPULimit(t *testing.T) {
	nightly(t)
	const ttl = 10 * time.Second
	margin := ttl/8 + 300*time.Millisecond
	r := newRelease(t, "cpu-limit")
	// A short lease has a smaller safety margin than the default one. No standby may take over before the deadline, and
	// freezing one pod must stop etcd.
	r.install(singleMember + "etcd: {replicas: 1}\nsettings: {ttl: 10}\nresources: {limits: {cpu: 1, memory: 1Gi}}")
	// Bypass the proxy, so that only the fencer can end the sessions.
	w := r.startWriter(fullName+"-primary", time.Minute)
	f := &figures{}
	for range runs() {
		for _, busy := range []int{0, 64} {
			lastWrite, stopped := r.expireLease(w, busy)
			f.add(t, fmt.Sprintf("%d busy backends: last write after the deadline", busy), lastWrite)
			f.add(t, fmt.Sprintf("%d busy backends: all processes exited", busy), stopped)
			if lastWrite > margin/2 {
				t.Errorf("UNSAFE: a write was acknowledged %s after the deadline; the safety margin is %s", lastWrite, margin)
			}
		}
	}
	t.Logf("\n%s", f)
	w.verify()
}

// These patterns match the fencer's log.
var (
	killedPattern  = regexp.MustCompile(`fencing: killing PostgreSQL because.*"until": "([^"]+)"`)
	stoppedPattern = regexp.MustCompile(`(\S+ \S+) INFO: fencer: all PostgreSQL processes have exited`)
)

// expireLease lets the lease deadline pass while busy backends spin. It returns the times of the last acknowledged write
// and of the server's exit, relative to the deadline.
func (r *release) expireLease(w *writer, busy int) (lastWrite, stopped time.Duration) {
	r.t.Helper()
	r.waitHealthy(1)
	w.waitForWrites(1)
	p := r.primary()
	fencer := r.pid(p)
	var connected, finished sync.WaitGroup
	begin := make(chan struct{})
	for range busy {
		connected.Add(1)
		finished.Go(func() {
			conn, err := w.connect(r.t.Context())
			connected.Done()
			<-begin
			if err != nil {
				r.t.Error(err)
			} else if _, err = conn.Exec(r.t.Context(), "DO 'BEGIN LOOP END LOOP; END'"); err == nil {
				r.t.Error("the endless loop returned")
			}
		})
	}
	connected.Wait()
	close(begin) // if they started earlier, the spinning backends would delay the remaining connections
	w.waitForWrites(50)
	start := time.Now()
	signalAgents(fencer, syscall.SIGSTOP)
	defer signalAgents(fencer, syscall.SIGCONT) // also after a failure, or the pod could not be deleted
	resumeEtcd := r.freeze(r.pod(fullName + "-etcd-0"))
	var deadline, down []string
	r.waitFor("the fencer to kill PostgreSQL", func() error {
		signalAgents(fencer, syscall.SIGSTOP) // PID 1 replaces a stopped agent
		path := r.path("pods/" + p.Name + "/log?container=postgres&sinceTime=" + start.UTC().Format(time.RFC3339))
		status, log, err := r.api.request(r.api.token, "GET", path, "")
		deadline, down = killedPattern.FindStringSubmatch(string(log)), stoppedPattern.FindStringSubmatch(string(log))
		if deadline == nil || down == nil {
			return fmt.Errorf("status %v, log matches: %q, %q, %w", status, deadline, down, err)
		}
		return nil
	})
	finished.Wait()
	w.mu.Lock()
	lastAck := w.lastAck
	w.mu.Unlock()
	resumeEtcd()

	until, err := time.ParseDuration(deadline[1])
	uptime, uerr := os.ReadFile("/proc/uptime") // the fencer's clock
	now := time.Now()
	sinceBoot, _ := strconv.ParseFloat(strings.Fields(string(uptime))[0], 64)
	exited, gerr := time.Parse(time.DateTime, down[1]) // containers log in UTC
	if err != nil || uerr != nil || gerr != nil {
		r.t.Fatal(err, uerr, gerr)
	}
	at := now.Add(until - time.Duration(sinceBoot*float64(time.Second)))
	return lastAck.Sub(at), exited.Sub(at)
}

// signalAgents signals the agent processes that a pod's PID 1 has started.
func signalAgents(parent int, s syscall.Signal) {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", parent))
	for _, list := range lists {
		pids, _ := os.ReadFile(list)
		for pid := range strings.FieldsSeq(string(pids)) {
			if line, _ := os.ReadFile("/proc/" + pid + "/cmdline"); strings.HasPrefix(string(line), "/usr/bin/pgha-agent\x00--under-init") {
				id, _ := strconv.Atoi(pid)
				_ = syscall.Kill(id, s)
			}
		}
	}
}
