package pki

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

// signaturePrefix keeps a signed message from being valid in any other protocol that uses the key, such as TLS.
const signaturePrefix = "pgha signed message\x00"

// Sign returns this member's certificate chain in DER format, and its signature of message.
func (i *Identity) Sign(message []byte) (chain [][]byte, signature []byte, _ error) {
	cert := i.current.Load().cert
	key, ok := cert.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, nil, fmt.Errorf("could not sign with a key of type %T", cert.PrivateKey)
	}
	signed, hash := slices.Concat([]byte(signaturePrefix), message), crypto.Hash(0)
	if _, hashesItself := key.(ed25519.PrivateKey); !hashesItself {
		sum := sha256.Sum256(signed)
		signed, hash = sum[:], crypto.SHA256
	}
	signature, err := key.Sign(rand.Reader, signed, hash)
	if err != nil {
		return nil, nil, fmt.Errorf("could not sign with the member's key: %w", err)
	}
	return cert.Certificate, signature, nil
}

// SignedByMember reports whether chain and signature are the result of Sign for message, with a member's certificate
// that was valid at the given time and whose CA is still trusted. It is false if i is nil.
func (i *Identity) SignedByMember(message []byte, chain [][]byte, signature []byte, at time.Time) bool {
	if i == nil || len(chain) == 0 {
		return false
	}
	certs, err := x509.ParseCertificates(slices.Concat(chain...))
	if err != nil || len(certs) == 0 {
		return false
	}
	o := x509.VerifyOptions{
		Roots: i.current.Load().roots, Intermediates: x509.NewCertPool(), DNSName: i.MemberName(), CurrentTime: at,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	for _, c := range certs[1:] {
		o.Intermediates.AddCert(c)
	}
	if _, err := certs[0].Verify(o); err != nil {
		return false
	}
	algorithm := map[x509.PublicKeyAlgorithm]x509.SignatureAlgorithm{
		x509.ECDSA: x509.ECDSAWithSHA256, x509.RSA: x509.SHA256WithRSA, x509.Ed25519: x509.PureEd25519,
	}[certs[0].PublicKeyAlgorithm]
	return certs[0].CheckSignature(algorithm, slices.Concat([]byte(signaturePrefix), message), signature) == nil
}
