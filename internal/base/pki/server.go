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
// Both results are in PEM format. Clients of the former secrets' CAs also accept it; see FormerSuffix.
func IssueServer(secret, name string, hosts []string, former ...string) (certPEM, keyPEM []byte, err error) {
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
			return nil, nil, fmt.Errorf("could not issue a certificate: %q is neither a host name nor an IP address",
				host)
		}
		template.DNSNames = append(template.DNSNames, host)
	}
	if template.VerifyHostname(DerivedMemberName) == nil {
		return nil, nil, fmt.Errorf("could not issue a certificate: the name %s is reserved for members",
			DerivedMemberName)
	}
	chain, err := ca.crossSign(former, forPoolers())
	if err != nil {
		return nil, nil, err
	}
	certPEM, keyPEM, err = ca.issueWithNewKey(template)
	for _, der := range chain {
		certPEM = append(certPEM, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return certPEM, keyPEM, err
}

// FromSecret reports whether the certificates come from a cluster secret. It is false if i is nil.
func (i *Identity) FromSecret() bool { return i != nil && i.key != nil }

// IssueForHost returns a new key and a server certificate of the members' CA, in PEM format. It requires FromSecret. An
// IP address is also listed as a DNS name, because pgBackRest 2.45 compares only those.
func (i *Identity) IssueForHost(host string) ([]byte, error) {
	secrets, err := parseSecrets(i.secretSetting(), string(i.current.Load().source[0]))
	if err != nil {
		return nil, err
	}
	ca, err := deriveAuthority(secrets[0], forMembers())
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: i.opts.Name}, DNSNames: []string{host},
		NotBefore: ca.cert.NotBefore, NotAfter: time.Now().Add(lifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
	}
	certPEM, keyPEM, err := ca.issueWithNewKey(template)
	return append(keyPEM, certPEM...), err
}

func (a authority) issueWithNewKey(template *x509.Certificate) (certPEM, keyPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("could not generate a key: %w", err)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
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
