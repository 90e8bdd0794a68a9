package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The labels and parameters of derivations must never change: members of different versions must derive the same keys.

const (
	// MinSecretLength is the length of the shortest accepted secret. Anybody who can connect to a member can test
	// guesses offline against its certificate, so a secret must not be a password.
	MinSecretLength = 24
	// minDistinct is the number of different characters below which a secret is a pattern, such as a line of dashes.
	minDistinct = 8
	// passwordRounds is the number of PBKDF2-HMAC-SHA256 iterations that OWASP recommends.
	passwordRounds = 600_000
	// DerivedMemberName is the DNS name in every member certificate that is issued from a secret.
	DerivedMemberName = "member.pgha.internal"

	// A certificate is renewed well before ExpiryWarning, which also leaves room for clocks that differ by days.
	lifetime    = 30 * 24 * time.Hour
	renewBefore = 20 * 24 * time.Hour
)

// NewSecret returns a random cluster secret of at least 128 bits.
func NewSecret() string { return rand.Text() }

// SecretFromPassword derives a cluster secret from a password, salted with the name of the cluster. It takes a few
// tenths of a second, to slow down guessing. The result is only as strong as the password.
func SecretFromPassword(password, cluster string) string {
	return hex.EncodeToString(must(pbkdf2.Key(sha256.New, password, []byte("pgha cluster secret "+cluster),
		passwordRounds, 32)))
}

func expand(secret, label string, length int) []byte {
	return must(hkdf.Key(sha256.New, []byte(secret), []byte("pgha"), label, length))
}

// must is for key derivations, which fail only for parameters that are constant here.
func must(key []byte, err error) []byte {
	if err != nil {
		panic(err)
	}
	return key
}

// parseSecrets splits text at white space. Its errors do not contain a secret.
func parseSecrets(setting, text string) ([]string, error) {
	const hint = "use the secret of the other members; for a new cluster, create one with \"pgha-agent tls secret\""
	secrets := strings.Fields(text)
	if len(secrets) == 0 {
		return nil, settingError(setting, "contains no secret", hint)
	}
	for i, secret := range secrets {
		if strings.HasPrefix(secret, "#") {
			return nil, settingError(setting, "contains a comment, but each word in it is trusted as a secret",
				"remove the comment")
		}
		if len(secret) < MinSecretLength {
			return nil, settingError(setting, fmt.Sprintf("secret %d has %d characters, but needs at least %d",
				i+1, len(secret), MinSecretLength), hint)
		}
		if distinct := distinctBytes(secret); distinct < minDistinct {
			return nil, settingError(setting,
				fmt.Sprintf("secret %d is not random: it has only %d different characters",
					i+1, distinct), hint)
		}
	}
	return secrets, nil
}

// Guessable reports whether a password is shorter or more repetitive than a secret may be.
func Guessable(password string) bool {
	return len(password) < MinSecretLength || distinctBytes(password) < minDistinct
}

func distinctBytes(text string) int {
	return len(slices.Compact(slices.Sorted(slices.Values([]byte(text)))))
}

// authority is the CA of one secret.
type authority struct {
	key  *ecdsa.PrivateKey
	cert *x509.Certificate
}

// purpose selects one of the two CAs of a secret. PostgreSQL verifies only the issuer of another member's certificate,
// so a pooler's must come from another CA.
type purpose struct{ label, subject string }

func forMembers() purpose { return purpose{"certificate authority", IssuerPrefix} }
func forPoolers() purpose { return purpose{"pooler certificate authority", PoolerIssuerPrefix} }

// deriveAuthority returns the same key and the same certificate, byte for byte, for the same arguments.
func deriveAuthority(secret string, p purpose) (authority, error) {
	var key *ecdsa.PrivateKey
	for i := 0; key == nil; i++ { // rejection sampling: one value in 2^32 is not a valid scalar
		key, _ = ecdsa.ParseRawPrivateKey(elliptic.P256(), expand(secret, p.label+" "+strconv.Itoa(i), 32))
	}
	id := expand(secret, p.label+" identifier", 20)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), SubjectKeyId: id,
		// OpenSSL looks up a CA by its subject, so the CAs in a bundle need different ones.
		Subject:   pkix.Name{CommonName: p.subject + " " + hex.EncodeToString(id[:4])},
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // "no expiry" in RFC 5280
		KeyUsage:  x509.KeyUsageCertSign, BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), deterministicSigner{key})
	if err != nil {
		return authority{}, fmt.Errorf("could not create the CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	return authority{key, cert}, err
}

// deterministicSigner signs according to RFC 6979, which crypto/ecdsa selects if it gets no source of randomness.
type deterministicSigner struct{ *ecdsa.PrivateKey }

func (s deterministicSigner) Sign(_ io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	return s.PrivateKey.Sign(nil, digest, o)
}

// issue returns a member certificate for key.
func (a authority) issue(key *ecdsa.PrivateKey, name string, hosts []string) (tls.Certificate, error) {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{DerivedMemberName},
		// The certificate is also valid for members whose clock is behind.
		NotBefore: a.cert.NotBefore, NotAfter: time.Now().Add(lifetime),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, host := range slices.Compact(slices.Sorted(slices.Values(hosts))) {
		if ip, err := netip.ParseAddr(host); err == nil {
			template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
		} else if name := strings.TrimSuffix(host, "."); ValidName(name) {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("could not issue a certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// ValidName reports whether a certificate can list name as a DNS name. The first label may be a wildcard.
func ValidName(name string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyz0123456789-_"
	return !slices.ContainsFunc(strings.Split(strings.TrimPrefix(name, "*."), "."), func(label string) bool {
		return label == "" || strings.Trim(strings.ToLower(label), allowed) != ""
	})
}

// FormerSuffix is appended to the path of a secret file to name the optional file of former secrets. Their CAs are not
// trusted. They only sign the current CA, so that clients with an earlier CA certificate can still verify the servers.
// It is a separate file because every secret in the secret file is trusted.
const FormerSuffix = ".former"

// forClients returns the CA's certificate for clients. Unlike the members' copy, it permits an intermediate CA, which
// is what a successor becomes through crossSign.
func (a authority) forClients() (*x509.Certificate, error) {
	template := *a.cert
	template.SerialNumber = big.NewInt(2)
	template.MaxPathLen, template.MaxPathLenZero = 1, false
	der, err := x509.CreateCertificate(rand.Reader, &template, a.cert, a.key.Public(), deterministicSigner{a.key})
	if err != nil {
		return nil, fmt.Errorf("could not create the CA certificate: %w", err)
	}
	return x509.ParseCertificate(der)
}

// crossSign returns one certificate of a from the CA of each former secret, in DER format.
func (a authority) crossSign(former []string, p purpose) (chain [][]byte, _ error) {
	template := *a.cert
	template.SerialNumber = new(big.Int).SetBytes(a.cert.SubjectKeyId[:16])
	for _, secret := range former {
		signer, err := deriveAuthority(secret, p)
		if err != nil {
			return nil, err
		}
		if signer.cert.Equal(a.cert) {
			continue
		}
		der, err := x509.CreateCertificate(rand.Reader, &template, signer.cert, a.key.Public(), signer.key)
		if err != nil {
			return nil, fmt.Errorf("could not sign the CA certificate with a former secret: %w", err)
		}
		chain = append(chain, der)
	}
	return chain, nil
}

// Issuers returns the common names of the trusted CAs. With a secret, each begins with IssuerPrefix.
func (i *Identity) Issuers() (names []string) {
	for _, ca := range i.current.Load().authorities {
		names = append(names, ca.Subject.CommonName)
	}
	return names
}

// The common names of the CAs that derive from a secret begin with these, for the members and for the poolers.
const (
	IssuerPrefix       = "pgha cluster CA"
	PoolerIssuerPrefix = "pgha pooler CA"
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
