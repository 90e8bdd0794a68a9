//go:build pods

package helm_test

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

// A limit of CPU holds for the fencer, too, which may not go before others in a pod. The agent stands still, etcd is away, and 64 backends
// want all there is: no write may be acknowledged when another member may lead.
func TestTheChartFencesUnderALimitOfCPU(t *testing.T) {
	const ttl = 10 * time.Second
	margin := ttl/8 + 300*time.Millisecond
	n := startNode(t)
	n.install("replicas: 1\netcd: {replicas: 1}\nproxy: {replicas: 1}\nresources: {limits: {cpu: 1, memory: 1Gi}}")
	n.firstWrite().stop()
	w := n.write(release+"-primary", patience) // the proxy would cut the sessions, since the agent does not answer
	f := &figures{}
	for range runs() {
		for _, busy := range []int{0, 64} {
			last, silent := n.strike(w, busy)
			f.add(t, fmt.Sprintf("%d busy backends: last write after the deadline", busy), last)
			f.add(t, fmt.Sprintf("%d busy backends: all processes gone", busy), silent)
			if last > margin/2 {
				t.Errorf("a write was acknowledged %s after the deadline, and the margin is %s", last, margin)
			}
		}
	}
	t.Logf("\n%s", f)
	n.check(w)
}

var (
	struck = regexp.MustCompile(`server is being killed.*"until": "([^"]+)"`)
	downAt = regexp.MustCompile(`(\S+ \S+) INFO: fencer: server is down.*the deadline passed`)
)

// strike has a deadline pass under the load of so many backends, and gives what came how long after it.
func (n *node) strike(w *writer, busy int) (lastWrite, silent time.Duration) {
	n.t.Helper()
	n.settled(1)
	p, etcd := n.primary(), n.called(release + "-etcd-0").containers[0]
	first := n.pid(p)
	var working, over sync.WaitGroup
	begin := make(chan struct{})
	for range busy {
		working.Add(1)
		over.Go(func() {
			conn, err := w.connect(n.t.Context())
			working.Done()
			<-begin
			if err == nil {
				_, err = conn.Exec(n.t.Context(), "DO 'BEGIN LOOP END LOOP; END'") // until it is killed
			}
			if n.t.Context().Err() == nil && err == nil {
				n.t.Error("a backend came to an end")
			}
		})
	}
	working.Wait()
	close(begin) // before, each would wait for those that work already
	n.acknowledged(w, n.acknowledged(w, 0)+50)
	began := time.Now()
	signalAgents(first, syscall.SIGSTOP)
	n.podman("pause", etcd)
	var deadline, down []string
	n.waitFor("the fencer to strike", func() error {
		signalAgents(first, syscall.SIGSTOP) // process 1 has put another in its place
		log := n.podman("logs", "--since", began.Format(time.RFC3339Nano), p.containers[0])
		if deadline, down = struck.FindStringSubmatch(log), downAt.FindStringSubmatch(log); deadline == nil || down == nil {
			return fmt.Errorf("it has not: %q, %q", deadline, down)
		}
		return nil
	})
	over.Wait()
	n.podman("unpause", etcd)
	signalAgents(first, syscall.SIGCONT)

	until, err := time.ParseDuration(deadline[1])
	uptime, uerr := os.ReadFile("/proc/uptime") // the same clock
	now := time.Now()
	sinceBoot, _ := strconv.ParseFloat(strings.Fields(string(uptime))[0], 64)
	gone, gerr := time.Parse(time.DateTime, down[1]) // a container has UTC
	if err != nil || uerr != nil || gerr != nil {
		n.t.Fatal(err, uerr, gerr)
	}
	at := now.Add(until - time.Duration(sinceBoot*float64(time.Second)))
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last.Sub(at), gone.Sub(at)
}

// signalAgents reaches those that process 1 of a pod has started.
func signalAgents(first int, s syscall.Signal) {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", first))
	for _, list := range lists {
		pids, _ := os.ReadFile(list)
		for pid := range strings.FieldsSeq(string(pids)) {
			if line, _ := os.ReadFile("/proc/" + pid + "/cmdline"); strings.Contains(string(line), "--under-init") {
				id, _ := strconv.Atoi(pid)
				_ = syscall.Kill(id, s)
			}
		}
	}
}
