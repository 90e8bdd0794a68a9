package etcd_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/dcstest"
	"github.com/pgha/pgha/internal/dcs/etcd"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// harness runs the suite with one proxy per handle, so that faults can be injected per handle.
type harness struct {
	server  string
	base    string
	proxies dcstest.Proxies
}

func (h *harness) open(t *testing.T) dcs.Store {
	t.Helper()
	p := dcstest.NewProxy(t, h.server)
	s, err := etcd.New(etcd.Options{
		Endpoints: []string{p.Addr()}, BasePath: h.base, RequestTimeout: 3 * time.Second, Logger: zaptest.NewLogger(t),
		WatchProbe: 300 * time.Millisecond, WatchTimeout: 300 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	h.proxies.Add(s, p)
	return s
}

func conformance(server string, count *atomic.Int32, compact, restart func(*testing.T)) func(*testing.T) dcstest.Harness {
	return func(t *testing.T) dcstest.Harness {
		h := &harness{server: server, base: fmt.Sprintf("/service/t%d", count.Add(1))}
		return dcstest.Harness{
			TTL: 2 * time.Second, Open: h.open, Pass: pass, Compact: compact, Restart: restart,
			Interrupt: h.proxies.Interrupt, LoseResponse: h.proxies.LoseResponse,
		}
	}
}

func TestConformance_Etcd34(t *testing.T) {
	nd := startCluster(t, 1)[0]
	var count atomic.Int32
	dcstest.Run(t, conformance(nd.client, &count, nd.compact, func(t *testing.T) {
		nd.stop(t)
		nd.start(t)
		nd.ready(t)
	}))
}
