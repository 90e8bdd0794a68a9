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
	"fmt"
	"io"
	"math/big"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The labels and parameters in this file must never change: members of different versions must derive the same keys.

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
