package pki

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
)

func TestIssueServer_IsNoMember(t *testing.T) {
	secret := NewSecret()
	member, err := Load(Options{Secret: secret})
	if err != nil {
		t.Fatal(err)
	}
	certPEM, keyPEM, err := IssueServer(secret, "pooler", []string{"db.example.com", "10.0.0.5"})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		t.Fatal(err)
	}
	bundle := x509.NewCertPool()
	bundle.AppendCertsFromPEM(member.BundlePEM())
	if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: bundle, DNSName: "db.example.com"}); err != nil {
		t.Errorf("clients reject the certificate: %v", err)
	}
	// Like libpq with sslmode=verify-ca, this checks no name.
	if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: member.current.Load().roots}); err == nil {
		t.Error("members accept the certificate")
	}
	if _, _, err := IssueServer(secret, "pooler", []string{"*.pgha.internal"}); err == nil {
		t.Error("issued a certificate for the members' name")
	}
}
