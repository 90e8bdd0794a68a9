package postgres

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"go.uber.org/zap"
)

// revokedCertificate returns a self-signed certificate and the path of a list that revokes it.
func revokedCertificate(t *testing.T) (tls.Certificate, string) {
	t.Helper()
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: "db"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	cert, _ := x509.ParseCertificate(der)
	list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: cert.SerialNumber, RevocationTime: time.Now()}},
	}, cert, private)
	path := filepath.Join(t.TempDir(), "1a2b3c4d.r0")
	if err != nil || os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: list}), 0o600) != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, path
}

// stealPassword acts as a server that requests the password in clear text. It supports TLS if cert is not nil.
func stealPassword(conn net.Conn, cert *tls.Certificate) string {
	defer conn.Close()
	for {
		backend := pgproto3.NewBackend(conn, conn)
		startup, err := backend.ReceiveStartupMessage()
		if _, wantsTLS := startup.(*pgproto3.SSLRequest); err != nil {
			return ""
		} else if wantsTLS && cert == nil {
			_, _ = conn.Write([]byte("N"))
			continue
		} else if wantsTLS {
			_, _ = conn.Write([]byte("S"))
			conn = tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{*cert}})
			continue
		}
		backend.Send(&pgproto3.AuthenticationCleartextPassword{})
		_ = backend.Flush()
		_ = backend.SetAuthType(pgproto3.AuthTypeCleartextPassword)
		message, _ := backend.Receive()
		if password, ok := message.(*pgproto3.PasswordMessage); ok {
			return password.Password
		}
		return ""
	}
}

func TestRemoteSession_WithholdsPasswordFromImpostor(t *testing.T) {
	cert, crl := revokedCertificate(t)
	const allows = "host replication repl 10.0.0.0/8 password"
	for name, c := range map[string]struct {
		extra   map[string]string
		hba     string
		cert    *tls.Certificate
		refusal string // empty if the password is sent
	}{
		"default":              {refusal: "require_auth"},
		"unverified TLS":       {cert: &cert, refusal: "require_auth"},
		"LDAP for others":      {hba: "host all alice,bob 10.0.0.0/8 ldap ldapserver=x", refusal: "require_auth"},
		"commented out":        {hba: "# " + allows, refusal: "require_auth"},
		"allowed by pg_hba":    {hba: allows},
		"allowed for a group":  {hba: "hostssl all +staff 10.0.0.0 255.0.0.0 pam", cert: &cert},
		"allowed by a setting": {extra: map[string]string{"require_auth": "password"}},
		"channel binding":      {extra: map[string]string{"channel_binding": "require"}, hba: allows, cert: &cert, refusal: "channel"},
		"GSSAPI encryption":    {extra: map[string]string{"gssencmode": "require"}, hba: allows, refusal: "TLS"},
		"sslcrl":               {extra: map[string]string{"sslmode": "require", "sslcrl": crl}, hba: allows, cert: &cert, refusal: "revoked"},
		"sslcrldir": {
			extra: map[string]string{"sslmode": "require", "sslcrldir": filepath.Dir(crl)}, hba: allows, cert: &cert, refusal: "revoked",
		},
	} {
		t.Run(name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			stolen := make(chan string)
			go func() {
				var got string
				for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
					got += stealPassword(conn, c.cert)
				}
				stolen <- got
			}()
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "pg_hba.conf"), []byte(c.hba), 0o600); err != nil {
				t.Fatal(err)
			}
			cred := Credentials{Username: "repl", Password: "hunter2", Extra: c.extra}
			s, err := New(Options{
				Name: "a", DataDir: dir, StateDir: t.TempDir(), Roles: Roles{Superuser: cred, Replication: cred},
			}, zap.NewNop())
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			host, port, _ := net.SplitHostPort(listener.Addr().String())
			src := Source{Host: host, Port: port}
			_, err = s.Sources.connectReplication(t.Context(), src)
			listener.Close()
			if got := <-stolen; (got != "") != (c.refusal == "") || err == nil || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("the impostor received %q; got error %v, want %q", got, err, c.refusal)
			}
			for major, want := range map[int]bool{15: false, 16: true} { // libpq has the keyword since 16
				info, _ := s.Config.primaryConnInfo(src, major, false)
				if c.refusal == "require_auth" && strings.Contains(info, "!password") != want {
					t.Errorf("PostgreSQL %d: got primary_conninfo %s", major, info)
				}
			}
		})
	}
}
