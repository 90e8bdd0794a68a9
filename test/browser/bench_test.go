//go:build bench

package browser

import (
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

var (
	rounds = flag.Int("rounds", 5, "role changes, and pairs of latency measurements")
	period = flag.Duration("period", 3*time.Second, "length of one latency measurement")
)

// TestBench_UI reports the cost of the UI and how fast it shows a role change. It asserts no figure.
func TestBench_UI(t *testing.T) {
	// One etcd member counts all requests, and the measurements use plain HTTP.
	options := cluster.Options{
		Etcd: cluster.EtcdExternal, NoTLS: true, NoFailoverBackoff: true,
		LoopWait: time.Second, RetryTimeout: time.Second,
	}
	var without float64
	t.Run("pgha.ui off", func(t *testing.T) {
		c, _ := startCluster(t, options, map[string]any{"ui": "off"})
		without = storeRequestRate(t, c)
	})
	c, primary := startCluster(t, options, nil)
	benchHealthChecks(t, primary)
	with := storeRequestRate(t, c)
	t.Logf("store requests per second after all pages were closed: %.1f; with pgha.ui off: %.1f (goal: equal)", with, without)

	b, observer := newTab(t), c.Others(primary)[0]
	b.open("http://" + observer.API() + "/ui/")
	size := evaluate[float64](b, `performance.getEntries().reduce((sum, e) => sum + (e.decodedBodySize ?? 0), 0)`)
	t.Logf("overview with all assets: %.0f kB (goal: at most 150 kB)", size/1000)
	benchRoleChanges(t, c, b, primary, c.Others(primary)[1])
}

// storeRequestRate returns the requests per second that etcd receives, according to its own metrics.
func storeRequestRate(t *testing.T, c *cluster.Cluster) float64 {
	count := func() (sum float64) {
		resp, err := http.Get("http://" + c.Etcd.Endpoints()[0] + "/metrics")
		must(t, err)
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		must(t, err)
		for _, m := range regexp.MustCompile(`(?m)^grpc_server_started_total\{.*\} (\S+)$`).FindAllSubmatch(text, -1) {
			n, err := strconv.ParseFloat(string(m[1]), 64)
			must(t, err)
			sum += n
		}
		return sum
	}
	<-time.After(8 * time.Second) // for the work that follows a bootstrap, and for the UI to stop observing
	// An idle agent does little but renew its lease, so a shorter time could miss all of its requests.
	length, before := c.Options.TTL, count()
	<-time.After(length)
	return (count() - before) / length.Seconds()
}

// benchHealthChecks alternates between no pages and 20 pages, so that both see the same load on the machine.
func benchHealthChecks(t *testing.T, m *cluster.Member) {
	var closed, open []time.Duration
	for range *rounds {
		closed = append(closed, healthCheckTimes(t, m)...)
		var streams []io.Closer
		for i := range 20 {
			// The agent limits the streams per address.
			dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(1+i))}}
			client := &http.Client{Transport: &http.Transport{DialContext: dialer.DialContext}}
			resp, err := client.Get("http://" + m.API() + "/ui/events/" + []string{"overview", "members", "history"}[i%3])
			must(t, err)
			if resp.StatusCode != http.StatusOK {
				t.Fatalf("stream %d: %s", i, resp.Status)
			}
			go func() { _, _ = io.Copy(io.Discard, resp.Body) }()
			streams = append(streams, resp.Body)
		}
		open = append(open, healthCheckTimes(t, m)...)
		for _, stream := range streams {
			stream.Close()
		}
		<-time.After(3 * time.Second) // until the agent has stopped observing
	}
	p99 := func(times []time.Duration) time.Duration {
		slices.Sort(times)
		return times[len(times)*99/100]
	}
	t.Logf("/primary p99: %s with 20 open pages, %s without: %.2f times (goal: at most 1.2)",
		p99(open), p99(closed), p99(open).Seconds()/p99(closed).Seconds())
}

// healthCheckTimes sends up to 500 health checks per second.
func healthCheckTimes(t *testing.T, m *cluster.Member) (times []time.Duration) {
	ticker := time.NewTicker(2 * time.Millisecond)
	defer ticker.Stop()
	for end := time.Now().Add(*period); time.Now().Before(end); <-ticker.C {
		start := time.Now()
		resp, err := http.Get("http://" + m.API() + "/primary")
		must(t, err)
		_, _ = io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		times = append(times, time.Since(start))
	}
	return times
}

// benchRoleChanges measures from the new primary's first successful health check until a third member's page shows it.
func benchRoleChanges(t *testing.T, c *cluster.Cluster, b *tab, from, to *cluster.Member) {
	var delays []time.Duration
	for range *rounds {
		evaluate[bool](b, fmt.Sprintf(`window.shown = new Promise(resolve => new MutationObserver(() => {
			if (document.querySelector("h1").textContent == "%s accepts writes") resolve(Date.now());
		}).observe(document.body, {subtree: true, childList: true, characterData: true})), true`, to.Name))
		done := make(chan error, 1)
		go func() {
			_, err := c.Pghactl("switchover", "--candidate", to.Name, "--force")
			done <- err
		}()
		for deadline := time.Now().Add(timeout); to.Code(t.Context(), "/primary") != http.StatusOK; <-time.After(5 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s was not promoted: %v", to.Name, <-done)
			}
		}
		writable := time.Now()
		delays = append(delays, time.UnixMilli(evaluate[int64](b, "window.shown")).Sub(writable).Round(time.Millisecond))
		must(t, <-done)
		from, to = waitHealthy(t, c), from
	}
	t.Logf("role change visible after: median %s, all %v (goal: at most 300 ms)", cluster.Median(delays), delays)
}
