package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestFormerSecrets_ServeClientsButAdmitNoMember(t *testing.T) {
	former, file := []string{NewSecret(), NewSecret()}, filepath.Join(t.TempDir(), "secret")
	secret := NewSecret()
	if err := errors.Join(os.WriteFile(file, []byte(secret), 0o600),
		os.WriteFile(file+FormerSuffix, []byte(former[0]+"\n"+former[1]), 0o600)); err != nil {
		t.Fatal(err)
	}
	member, err := Load(Options{SecretFile: file, Hosts: []string{"db1"}})
	certPEM, keyPEM, issueErr := IssueServer(secret, "pooler", []string{"db1"}, former...)
	pooler, pairErr := tls.X509KeyPair(certPEM, keyPEM)
	if err := errors.Join(err, issueErr, pairErr); err != nil {
		t.Fatal(err)
	}
	for n, s := range append(former, secret) {
		holder, err := Load(Options{Secret: s})
		if err != nil {
			t.Fatal(err)
		}
		for name, cert := range map[string]tls.Certificate{"member": member.current.Load().cert, "pooler": pooler} {
			o := x509.VerifyOptions{DNSName: "db1", Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
			o.Roots.AppendCertsFromPEM(holder.BundlePEM())
			for _, der := range cert.Certificate[1:] {
				c, _ := x509.ParseCertificate(der)
				o.Intermediates.AddCert(c)
			}
			if _, err := cert.Leaf.Verify(o); err != nil {
				t.Errorf("a client of secret %d refuses the %s: %v", n, name, err)
			}
		}
		if got, want := holder.TrustedBy(member.CAPEM()), s == secret; got != want {
			t.Errorf("secret %d: admitted as a member: %t, want %t", n, got, want)
		}
	}
}
