package client

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/pki/pkitest"
	"github.com/pgha/pgha/internal/restapi"
)

func loadIdentity(t *testing.T, o pki.Options) *pki.Identity {
	t.Helper()
	identity, err := pki.Load(o)
	if err != nil {
		t.Fatal(err)
	}
	return identity
}

// An http URL or Insecure must not weaken a client that requires the cluster's TLS.
func TestClusterTLS_VerifiesAgent(t *testing.T) {
	secret := pki.NewSecret()
	member, foreign := loadIdentity(t, pki.Options{Secret: secret}), loadIdentity(t, pki.Options{Secret: pki.NewSecret()})
	permissive, own := loadIdentity(t, pki.Options{Secret: secret, Permissive: true}), selfSigned(t, "agent")
	for name, c := range map[string]struct {
		client, server *pki.Identity
		certFile       string
		ok             bool
	}{
		"member":                         {member, member, "", true},
		"member with restapi.certfile":   {member, member, own, true},
		"permissive member":              {member, permissive, "", true},
		"other cluster":                  {member, foreign, "", false},
		"no TLS":                         {member, nil, "", false},
		"only restapi.certfile":          {member, nil, own, false},
		"migration from plain HTTP":      {permissive, nil, "", true},
		"migration from own certificate": {permissive, nil, own, true},
	} {
		url := serve(t, newAgent(), func(o *restapi.Options) { o.Identity, o.CertFile = c.server, c.certFile })
		_, err := newClient(t, Options{Identity: c.client, Insecure: true}).Peer(t.Context(), AnyMemberAt(url))
		if e, isError := errors.AsType[*Error](err); c.ok && err != nil || !c.ok && (!isError || e.Kind != KindTLS) {
			t.Errorf("%s: got %v, want success: %t", name, err, c.ok)
		}
	}
}

// The member key of an agent that has just begun to require TLS still has an http URL.
func TestClusterTLS_PermissiveClientPrefersTLS(t *testing.T) {
	secret := pki.NewSecret()
	url := serve(t, newAgent(), func(o *restapi.Options) { o.Identity = loadIdentity(t, pki.Options{Secret: secret}) })
	c := newClient(t, Options{Identity: loadIdentity(t, pki.Options{Secret: secret, Permissive: true})})
	// An invalid body is rejected only after the authorization.
	if response, err := c.Do(t.Context(), http.MethodPost, AnyMemberAt(url), "/switchover", "invalid"); response.Code != http.StatusBadRequest {
		t.Errorf("got %d %s, %v", response.Code, response.Text, err)
	}
}

// A connection that is always in use would otherwise keep the certificate of the removed CA forever.
func TestClusterTLS_PersistentConnectionsRecoverFromRotation(t *testing.T) {
	old, next, file := pki.NewSecret(), pki.NewSecret(), filepath.Join(t.TempDir(), "secret")
	write := func(secrets string) {
		if err := os.WriteFile(file, []byte(secrets), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(old)
	identity := loadIdentity(t, pki.Options{SecretFile: file})
	url := serve(t, newAgent(), func(o *restapi.Options) { o.Identity = identity })
	c := newClient(t, Options{Identity: identity})
	heartbeats := c.Heartbeats(time.Minute)
	defer heartbeats.Close()
	send := func() error {
		_, heartbeatErr := heartbeats.Send(t.Context(), AnyMemberAt(url), api.HeartbeatQuery{})
		_, peerErr := c.Peer(t.Context(), AnyMemberAt(url))
		return errors.Join(heartbeatErr, peerErr)
	}
	for step, secrets := range []string{old + " " + next, next + " " + old, next} {
		if err := send(); err != nil {
			t.Fatalf("before step %d: %v", step+1, err)
		}
		write(secrets)
		if _, err := identity.Refresh(); err != nil {
			t.Fatal(err)
		}
	}
	if send() == nil {
		t.Fatal("a certificate of the removed CA was accepted")
	}
	if err := send(); err != nil {
		t.Errorf("the member is still refused: %v", err)
	}
}

// restapi.verify_client names its own CA. Of the cluster CA's certificates, only those of members may pass it.
func TestClusterTLS_VerifyClientAdmitsOnlyMembers(t *testing.T) {
	ca, dir := pkitest.NewCA(t), t.TempDir()
	identity := func(name string) *pki.Identity {
		caFile, file := filepath.Join(dir, "ca"), filepath.Join(dir, name)
		member := ca.Issue(t, name, time.Now().Add(time.Hour))
		if err := errors.Join(os.WriteFile(caFile, ca.PEM, 0o600), os.WriteFile(file, member, 0o600)); err != nil {
			t.Fatal(err)
		}
		return loadIdentity(t, pki.Options{CAFile: caFile, CertFile: file, KeyFile: file, MemberName: name})
	}
	member, own := identity("pg"), selfSigned(t, "agent")
	url := serve(t, newAgent(), func(o *restapi.Options) {
		o.Identity, o.CertFile, o.CAFile, o.VerifyClient = member, own, own, restapi.VerifyRequired
	})
	if _, err := newClient(t, Options{Identity: member}).Peer(t.Context(), AnyMemberAt(url)); err != nil {
		t.Errorf("a member was refused: %v", err)
	}
	other := newClient(t, Options{})
	other.tls.RootCAs, other.tls.ServerName = member.ClientConfig().RootCAs, member.MemberName()
	other.tls.GetClientCertificate, other.tls.Certificates = nil, identity("web").ClientConfig().Certificates
	if _, err := other.Peer(t.Context(), AnyMemberAt(url)); err == nil {
		t.Error("another certificate of the cluster's CA passed restapi.verify_client")
	}
}

// The cluster's ca.crt also has the CA of the poolers, whose user can listen on the port of a stopped agent.
func TestClusterTLS_PoolerCannotPoseAsAgent(t *testing.T) {
	secret, dir := pki.NewSecret(), t.TempDir()
	member := loadIdentity(t, pki.Options{Secret: secret, Hosts: []string{"127.0.0.1"}})
	caFile, poolerFile := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "tls.pem")
	cert, key, err := pki.IssueServer(secret, "pooler", []string{"127.0.0.1"})
	err = errors.Join(err, os.WriteFile(caFile, member.BundlePEM(), 0o600), os.WriteFile(poolerFile, append(cert, key...), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	c := newClient(t, Options{CAFile: caFile})
	agent := serve(t, newAgent(), func(o *restapi.Options) { o.Identity = member })
	if _, err := c.Peer(t.Context(), AnyMemberAt(strings.Replace(agent, "http:", "https:", 1))); err != nil {
		t.Errorf("an agent was refused: %v", err)
	}
	_, err = c.Peer(t.Context(), AnyMemberAt(serve(t, newAgent(), func(o *restapi.Options) { o.CertFile = poolerFile })))
	if e, ok := errors.AsType[*Error](err); !ok || e.Kind != KindTLS || !strings.Contains(err.Error(), "pooler") {
		t.Errorf("got %v, want a refusal of the pooler's certificate", err)
	}
}
