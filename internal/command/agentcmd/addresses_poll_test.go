package agentcmd

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
)

// listingAgent serves GET /cluster with one member, whose REST API is at apiURL.
func listingAgent(t *testing.T, scope, host, apiURL string) *httptest.Server {
	t.Helper()
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"scope": %q, "members": [{"name": "a", "host": %q, "port": 5432, "api_url": %q}]}`, scope, host, apiURL)
	}))
	t.Cleanup(s.Close)
	return s
}

func writeCertificate(t *testing.T, der []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestClusterPoller_ContinuesWithKnownMembers(t *testing.T) {
	second := listingAgent(t, "main", "10.0.0.2", "")
	seed := listingAgent(t, "main", "10.0.0.1", second.URL+"/patroni")
	p, err := newClusterPoller(seed.URL, "main", writeCertificate(t, seed.Certificate().Raw), "")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"10.0.0.1", "10.0.0.2"} {
		if members, err := p.members(t.Context()); err != nil || len(members) != 1 || members[0].Host != want {
			t.Fatalf("members = %+v, %v; want the host %s", members, err, want)
		}
		seed.Close()
	}
}

func TestClusterPoller_RejectsOtherServers(t *testing.T) {
	agent := listingAgent(t, "main", "10.0.0.1", "")
	for _, tt := range []struct{ scope, caFile, name, want string }{
		{"other", writeCertificate(t, agent.Certificate().Raw), "", `belongs to cluster "main"`},
		{"main", writeCertificate(t, agent.Certificate().Raw), "members", "not members"},
		{"main", writeCertificate(t, foreignCA(t)), "", "unknown authority"},
		{"main", "", "", "together with --ca-file"},
	} {
		p, err := newClusterPoller(agent.URL, tt.scope, tt.caFile, tt.name)
		if err == nil {
			_, err = p.members(t.Context())
		}
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("got the error %v, want %q", err, tt.want)
		}
	}
}

func foreignCA(t *testing.T) []byte {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	ca := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, public, key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func TestAddresses_ZoneCannotInjectCommands(t *testing.T) {
	a := newAddressSyncer("", zap.NewNop())
	a.set("a", "[fe80::1%x; disable frontend primary]:5432")
	a.set("b", "[fd00::1]:5432")
	if _, ok := a.members["b"]; !ok || len(a.members) != 1 {
		t.Errorf("members = %v, want only b", a.members)
	}
}
