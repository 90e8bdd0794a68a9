package kubeapi

import (
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"

	"github.com/pgha/pgha/internal/base/pki"
)

// server responds with the protocol and the credentials of each request.
type server struct {
	*httptest.Server
	ca, token   string // files
	connections atomic.Int32
}

func newServer(t *testing.T) *server {
	t.Helper()
	s := &server{ca: filepath.Join(t.TempDir(), "ca.crt"), token: filepath.Join(t.TempDir(), "token")}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Proto, " ", r.Header.Get("Authorization"))
	}))
	s.TLS, s.Config.ErrorLog = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}, log.New(io.Discard, "", 0)
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			s.connections.Add(1)
		}
	}
	s.StartTLS()
	t.Cleanup(s.Close)
	s.publish(t, "first")
	return s
}

// publish writes the server's CA and a token, as the kubelet does.
func (s *server) publish(t *testing.T, token string) {
	t.Helper()
	must(t, os.WriteFile(s.ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600))
	must(t, os.WriteFile(s.token, []byte(token), 0o600))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func get(c Connection) (string, error) {
	response, err := c.HTTP.Get(c.Server)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func TestWithToken_FollowsRotatedCAAndToken(t *testing.T) {
	s := newServer(t)
	other, err := pki.Load(pki.Options{Secret: pki.NewSecret()})
	must(t, err)
	must(t, os.WriteFile(s.ca, other.BundlePEM(), 0o600))
	synctest.Test(t, func(t *testing.T) {
		c, err := WithToken(s.URL, "db", s.ca, s.token)
		must(t, err)
		defer c.HTTP.CloseIdleConnections()
		if _, err := get(c); err == nil {
			t.Fatal("a server with another CA was trusted")
		}
		s.publish(t, "second")
		<-time.After(5 * time.Minute)
		if got, err := get(c); got != "HTTP/1.1 Bearer second" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestConnection_ClosesIdleConnections(t *testing.T) {
	s := newServer(t)
	c, err := WithToken(s.URL, "db", s.ca, s.token)
	must(t, err)
	for range 2 {
		_, err := get(c)
		must(t, err)
		c.HTTP.CloseIdleConnections()
	}
	if n := s.connections.Load(); n != 2 {
		t.Errorf("the server had %d connections", n)
	}
}

func TestConnection_IgnoresProxyVariables(t *testing.T) {
	s := newServer(t)
	c, err := WithToken(s.URL, "db", s.ca, s.token)
	must(t, err)
	// net/http never uses the variables for a loopback address, so a request would prove nothing.
	base := c.HTTP.Transport.(transport).authenticated
	for wrapper, ok := base.(utilnet.RoundTripperWrapper); ok; wrapper, ok = base.(utilnet.RoundTripperWrapper) {
		base = wrapper.WrappedRoundTripper()
	}
	request := httptest.NewRequest(http.MethodGet, "https://kubernetes.default.svc", nil)
	if proxy, err := base.(*http.Transport).Proxy(request); proxy != nil || err != nil {
		t.Errorf("got the proxy %v, %v", proxy, err)
	}
}

// net/http reads the proxy variables only once.
func TestMain(m *testing.M) {
	if err := os.Setenv("HTTPS_PROXY", "http://127.0.0.1:1"); err != nil {
		panic(err)
	}
	m.Run()
}
