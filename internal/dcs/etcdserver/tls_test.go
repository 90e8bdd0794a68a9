package etcdserver

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

func withSecret(t *testing.T, cfg Config, secret string) Config {
	t.Helper()
	var err error
	if cfg.Identity, err = pki.Load(pki.Options{Secret: secret}); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// separate gives each member its own parent directory, which also holds its certificates.
func separate(cfgs []Config) []Config {
	for i := range cfgs {
		cfgs[i].DataDir = filepath.Join(cfgs[i].DataDir, "etcd")
	}
	return cfgs
}

// statusCode returns 0 if there is no response.
func statusCode(ctx context.Context, rt http.RoundTripper, method, url, body string) int {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	req, _ := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	resp, err := rt.RoundTrip(req)
	if err != nil {
		return 0
	}
	_ = resp.Body.Close()
	return resp.StatusCode
}

func TestGateway_IsOff(t *testing.T) {
	t.Parallel()
	cfg := configs(t, "a")[0]
	start(t, cfg).wait(t)
	code := statusCode(t.Context(), cfg.peerTransport(), http.MethodPost, "http://"+cfg.ListenClient+"/v3/kv/put", `{"key":"aw==","value":"dg=="}`)
	if value := get(t, cfg.ListenClient, "k"); code != http.StatusNotFound || value != "" {
		t.Errorf("status code %d, value %q", code, value)
	}
}

func TestTLS_OnlyMembersJoinAndConnect(t *testing.T) {
	t.Parallel()
	cfgs, setList := joinConfigs(t, "a", "b", "stranger")
	separate(cfgs)
	secret := pki.NewSecret()
	a, b, stranger := withSecret(t, cfgs[0], secret), withSecret(t, cfgs[1], secret), withSecret(t, cfgs[2], pki.NewSecret())
	setList(a, b)
	rs := startAll(t, []Config{a, b})
	start(t, stranger).awaitStatus(t, "cannot be verified: the server's certificate is not from this cluster")
	if n := len(rs[0].member.etcd.Server.Cluster().Members()); n != 2 {
		t.Errorf("the cluster has %d members, want 2", n)
	}
	anonymous, foreign := a.peerTransport(), a.peerTransport()
	anonymous.TLSClientConfig.Certificates = nil
	foreign.TLSClientConfig.Certificates = stranger.Identity.ClientConfig().Certificates
	for _, address := range []string{a.ListenClient, a.ListenPeer} {
		ok := func(rt http.RoundTripper, scheme string) bool {
			return statusCode(t.Context(), rt, http.MethodGet, scheme+"://"+address+"/version", "") == http.StatusOK
		}
		if !ok(a.peerTransport(), "https") || ok(anonymous, "https") || ok(foreign, "https") || ok(anonymous, "http") {
			t.Errorf("%s must respond to members and to nobody else", address)
		}
	}
}

// Each member has recorded the others' http URLs, so none could reach another if all listened with TLS.
func TestTLS_EnabledWhileAllMembersAreDown(t *testing.T) {
	t.Parallel()
	cfgs, secret := separate(configs(t, "a", "b", "c")), pki.NewSecret()
	rs := startAll(t, cfgs)
	voters(t, rs...)
	for _, r := range rs {
		_ = r.stop(t)
	}
	for i := range cfgs {
		cfgs[i] = withSecret(t, cfgs[i], secret)
		cfgs[i].setDefaults()
		r := start(t, cfgs[i])
		go func() {
			for {
				select {
				case <-r.ready: // once per restart
				case <-t.Context().Done():
					return
				}
			}
		}()
	}
	eventually(t, "all peer URLs use TLS", func() (bool, string) {
		members := fmt.Sprint(queryPeer(t.Context(), cfgs[0].peerTransport(), cfgs[0].peerURL()))
		return strings.Count(members, "https://") == 2*len(cfgs), members // a peer and a client URL each
	})
}
