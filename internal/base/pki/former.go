package pki

import (
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"math/big"
)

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
