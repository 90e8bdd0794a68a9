package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net/netip"
	"time"
)

// serverLifetime is long because the holder of the certificate has no secret with which to renew it.
const serverLifetime = 10 * 365 * 24 * time.Hour

// IssueServer issues a certificate for a server that is not a member, such as a connection pooler, from the first
// secret in secret. It lists hosts, and has a CA of its own that members do not trust.
// Both results are in PEM format.
func IssueServer(secret, name string, hosts []string) (certPEM, keyPEM []byte, err error) {
	secrets, err := parseSecrets("the cluster secret", secret)
	if err != nil {
		return nil, nil, err
	}
	ca, err := deriveAuthority(secrets[0], forPoolers())
	if err != nil {
		return nil, nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: ca.cert.NotBefore, NotAfter: time.Now().Add(serverLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, host := range hosts {
		if ip, err := netip.ParseAddr(host); err == nil {
			template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
			continue
		}
		if !ValidName(host) {
			return nil, nil, fmt.Errorf("could not issue a certificate: %q is neither a host name nor an IP address", host)
		}
		template.DNSNames = append(template.DNSNames, host)
	}
	if template.VerifyHostname(DerivedMemberName) == nil {
		return nil, nil, fmt.Errorf("could not issue a certificate: the name %s is reserved for members", DerivedMemberName)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("could not generate a key: %w", err)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	if err != nil {
		return nil, nil, fmt.Errorf("could not issue a certificate: %w", err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, fmt.Errorf("could not encode the key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), nil
}
