package client

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/election"
)

// memberClient returns the client of a member with a cluster secret, or without pgha.tls if secret is empty.
func memberClient(t *testing.T, secret string, ring *memberkey.Ring) *Client {
	t.Helper()
	o := Options{MemberKeys: ring, Username: "pgha", Password: "password"}
	var err error
	if secret != "" {
		if o.Identity, err = pki.Load(pki.Options{Secret: secret}); err != nil {
			t.Fatal(err)
		}
	}
	c, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestVerifyNotice(t *testing.T) {
	secret, ring := pki.NewSecret(), memberkey.New("secret", "main")
	secure, plain := memberClient(t, secret, ring), memberClient(t, "", ring)
	for name, c := range map[string]struct {
		signer, recipient *Client
		valid             bool
	}{
		"same secret":             {secure, memberClient(t, secret, nil), true},
		"another secret":          {memberClient(t, pki.NewSecret(), ring), secure, false},
		"same password":           {plain, plain, true},
		"another password":        {memberClient(t, "", memberkey.New("other", "main")), plain, false},
		"only the password":       {plain, secure, false},
		"recipient without a key": {plain, memberClient(t, "", nil), false},
	} {
		unsigned := election.Notice{Member: "c", Recipients: []string{"https://a"}, SignedAt: time.Now().Unix()}
		n, err := c.signer.SignNotice(unsigned)
		if err != nil || c.recipient.VerifyNotice(n) != c.valid || c.recipient.VerifyNotice(unsigned) {
			t.Errorf("%s: want valid: %t, and only with the signature (%v)", name, c.valid, err)
		}
		for field, change := range map[string]func(*election.Notice){
			"from":       func(n *election.Notice) { n.Succession.From.ClusterID++ },
			"to":         func(n *election.Notice) { n.Succession.To.Revision++ },
			"member":     func(n *election.Notice) { n.Member = "b" },
			"recipients": func(n *election.Notice) { n.Recipients = []string{"https://x"} },
			"time":       func(n *election.Notice) { n.SignedAt-- },
		} {
			changed := n
			if change(&changed); c.recipient.VerifyNotice(changed) {
				t.Errorf("%s: accepted a change of %s", name, field)
			}
		}
	}
	if _, err := memberClient(t, "", nil).SignNotice(election.Notice{}); err == nil {
		t.Error("signed a notice without credentials")
	}
}

func TestExchangeNotices_SendsNoCredentials(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization")+r.Header.Get(memberkey.Header) != "" || len(r.TLS.PeerCertificates) > 0 {
			t.Errorf("the request has credentials: %v, %d certificates", r.Header, len(r.TLS.PeerCertificates))
		}
		_, _ = w.Write([]byte(`{"notice": {"member": "c"}}`))
	}))
	server.TLS = &tls.Config{ClientAuth: tls.RequestClientCert, MinVersion: tls.VersionTLS12}
	server.StartTLS() // with a certificate that the client does not trust, as after a rotation
	defer server.Close()
	c := memberClient(t, pki.NewSecret(), memberkey.New("secret", "main"))
	if got, err := c.ExchangeNotices(t.Context(), server.URL, api.NoticeExchange{}); err != nil || got.Member != "c" {
		t.Errorf("got %+v, %v", got, err)
	}
}
