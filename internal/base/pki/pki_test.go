package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki/pkitest"
)

const (
	oldSecret = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
	newSecret = "ZYXWVUTSRQPONMLKJIHGFEDCBA"
)

func load(t *testing.T, o Options) *Identity {
	t.Helper()
	i, err := Load(o)
	if err != nil {
		t.Fatal(err)
	}
	return i
}

func write(t *testing.T, path string, data []byte, mode os.FileMode) string {
	t.Helper()
	if err := errors.Join(os.WriteFile(path, data, mode), os.Chmod(path, mode)); err != nil {
		t.Fatal(err)
	}
	return path
}

func ownFiles(t *testing.T, ca, member []byte) Options {
	t.Helper()
	dir := t.TempDir()
	file := write(t, filepath.Join(dir, "member.pem"), member, 0o640)
	return Options{CAFile: write(t, filepath.Join(dir, "ca.crt"), ca, 0o644), CertFile: file, KeyFile: file, MemberName: "pg"}
}

// handshake returns the server's view of a connection, or nil if either side refused it.
func handshake(server *Identity, client *tls.Config) *tls.ConnectionState {
	near, far := net.Pipe()
	defer func() { _ = far.Close() }()
	go func() {
		_ = tls.Client(near, client).Handshake()
		_, _ = io.Copy(io.Discard, near)
	}()
	_ = far.SetDeadline(time.Now().Add(10 * time.Second))
	conn := tls.Server(far, server.ServerConfig())
	if conn.Handshake() != nil {
		return nil
	}
	return new(conn.ConnectionState())
}

func admits(server, client *Identity) bool {
	return server.IsMember(handshake(server, client.ClientConfig()))
}

// Members of different versions must derive the same values.
func TestDerivations_AreStable(t *testing.T) {
	for _, c := range [][2]string{
		{SecretFromPassword("password", "main"), "58dd40657b47a4dae4bee66387a26a7f3ecc4d2db92257013558a602937ad2d8"},
		{load(t, Options{Secret: oldSecret}).Status().CAFingerprint, "8c6ceb25904ea4ab"},
	} {
		if c[0] != c[1] {
			t.Errorf("got %s, want %s", c[0], c[1])
		}
	}
}

func TestIsMember_OnlyWithCertificateOfCluster(t *testing.T) {
	server := load(t, Options{Secret: oldSecret})
	if !admits(server, load(t, Options{Secret: oldSecret, Name: "b"})) {
		t.Error("a member was refused")
	}
	anonymous, foreign := server.ClientConfig(), server.ClientConfig()
	anonymous.Certificates = nil
	foreign.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &load(t, Options{Secret: newSecret}).ClientConfig().Certificates[0], nil
	}
	if state := handshake(server, anonymous); state == nil || server.IsMember(state) {
		t.Error("a client without a certificate must connect, but not as a member")
	}
	if handshake(server, foreign) != nil {
		t.Error("a certificate of another cluster was accepted")
	}

	ca, year := pkitest.NewCA(t), time.Now().AddDate(0, 6, 0)
	server = load(t, ownFiles(t, ca.PEM, ca.Issue(t, "pg", year)))
	other := ownFiles(t, ca.PEM, ca.Issue(t, "web", year))
	other.MemberName = "web"
	config := load(t, other).ClientConfig()
	config.ServerName = "pg"
	if state := handshake(server, config); state == nil || server.IsMember(state) || !admits(server, server) {
		t.Error("of the CA's certificates, exactly those with the member name must count as members")
	}
}

func TestLoad_BadInput(t *testing.T) {
	ca, later, dir := pkitest.NewCA(t), time.Now().Add(time.Hour), t.TempDir()
	good := ca.Issue(t, "pg", later)
	readable, wrongKey := ownFiles(t, ca.PEM, good), ownFiles(t, ca.PEM, good)
	write(t, readable.KeyFile, good, 0o644)
	wrongKey.KeyFile = write(t, filepath.Join(dir, "key"), ca.Issue(t, "pg", later), 0o600)
	for want, o := range map[string]Options{
		"pgha.tls.secret: secret 2 has 7 characters": {Secret: oldSecret + " hunter2"},
		"contains no secret":                         {SecretFile: write(t, filepath.Join(dir, "empty"), []byte("\n"), 0o600)},
		"contains a comment":                         {Secret: strings.Repeat("#", 40) + "\n" + oldSecret},
		"secret 2 is not random":                     {Secret: oldSecret + " " + strings.Repeat("ab", 20)},
		"no such file":                               {SecretFile: filepath.Join(dir, "missing")},
		"(mode 0604)":                                {SecretFile: write(t, filepath.Join(dir, "open"), []byte(oldSecret), 0o604)},
		"(mode 0644)":                                readable,
		"does not match":                             wrongKey,
		"contains no certificate":                    ownFiles(t, nil, good),
		"unknown authority":                          ownFiles(t, pkitest.NewCA(t).PEM, good),
		"expired at":                                 ownFiles(t, ca.PEM, ca.Issue(t, "pg", time.Now().Add(-time.Minute))),
		"pgha.tls.member_name among":                 ownFiles(t, ca.PEM, ca.Issue(t, "web", later)),
		"serverAuth and clientAuth":                  ownFiles(t, ca.PEM, ca.Issue(t, "pg", later, x509.ExtKeyUsageServerAuth)),
	} {
		_, err := Load(o)
		_, ok := errors.AsType[*Error](err)
		if !ok || errhint.Of(err) == "" || !strings.Contains(errhint.Text(err), want) {
			t.Errorf("got %v, want an error with a hint and %q", err, want)
		} else if text := errhint.Text(err); strings.Contains(text, "hunter2") || strings.Contains(text, oldSecret) {
			t.Errorf("the error reveals a secret: %v", err)
		}
	}
}

func TestRefresh_RenewsBeforeWarningEvenWithoutSecretFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := write(t, filepath.Join(t.TempDir(), "secret"), []byte(oldSecret), 0o600)
		i, renewals := load(t, Options{SecretFile: file}), 0
		for day := range 100 {
			time.Sleep(24 * time.Hour)
			if day == 50 {
				write(t, file, nil, 0o600)
			}
			changed, err := i.Refresh()
			if changed {
				renewals++
			}
			if left := time.Until(i.Status().NotAfter); left < ExpiryWarning || (err != nil) != (day >= 50) {
				t.Fatalf("day %d: %s left, error %v", day, left, err)
			}
		}
		if renewals != 9 || !admits(load(t, Options{Secret: oldSecret}), i) {
			t.Errorf("%d renewals, want 9 and a valid certificate", renewals)
		}
	})
}

func TestRefresh_RotationKeepsMembersConnected(t *testing.T) {
	var members []*Identity
	for range 2 {
		members = append(members, load(t, Options{SecretFile: write(t, filepath.Join(t.TempDir(), "s"), []byte(oldSecret), 0o600)}))
	}
	a, b, former := members[0], members[1], load(t, Options{Secret: oldSecret})
	open := handshake(a, former.ClientConfig())
	write(t, a.opts.SecretFile, []byte(newSecret), 0o600)
	if changed, err := a.Refresh(); changed || err == nil || a.Status().Err == nil || !admits(b, a) {
		t.Errorf("a secret that was never accepted must not replace the old one: changed %t, error %v", changed, err)
	}
	for _, secrets := range []string{oldSecret + "\n" + newSecret, newSecret + "\n" + oldSecret, newSecret} {
		for _, m := range members {
			write(t, m.opts.SecretFile, []byte(secrets), 0o600)
			if changed, err := m.Refresh(); !changed || err != nil || !admits(a, b) || !admits(b, a) {
				t.Fatalf("with %q: changed %t, error %v, or the members refuse each other", secrets, changed, err)
			}
		}
	}
	if open == nil || a.IsMember(open) {
		t.Error("an open connection with a certificate of the removed secret still counts as a member's")
	}
}

func TestWriteFiles_AreUsableAndPrivate(t *testing.T) {
	i, dir := load(t, Options{Secret: oldSecret, Hosts: []string{"db1", "10.0.0.1", "", "*", "bäd"}}), t.TempDir()
	if err := i.WriteFiles(dir); err != nil {
		t.Fatal(err)
	}
	member := filepath.Join(dir, MemberFileName)
	copied := load(t, Options{CAFile: filepath.Join(dir, CAFileName), CertFile: member, KeyFile: member, MemberName: "db1"})
	if err := copied.current.Load().cert.Leaf.VerifyHostname("10.0.0.1"); err != nil || !bytes.Equal(copied.CAPEM(), i.CAPEM()) {
		t.Errorf("the files differ from the identity: %v", err)
	}
}
