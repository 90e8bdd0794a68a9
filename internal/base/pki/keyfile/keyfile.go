// Package keyfile loads a certificate and its private key, which may be encrypted.
package keyfile

import (
	"cmp"
	"crypto/pbkdf2"
	"crypto/sha1" //nolint:gosec // the default PRF of PBKDF2 in old key files
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"hash"
	"sync"

	"github.com/youmark/pkcs8"

	"github.com/pgha/pgha/internal/base/textfile"
)

// LoadKeyPair reads a certificate and its key. If keyFile is empty, the key is read from certFile. password is needed
// only for an encrypted key.
func LoadKeyPair(certFile, keyFile, password string) (tls.Certificate, error) {
	keyFile = cmp.Or(keyFile, certFile)
	certPEM, err := textfile.ReadFile(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyPEM, err := textfile.ReadFile(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyPEM, err = decryptKey(keyPEM, password)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("%s: %w", keyFile, err)
	}
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("%s: %w", certFile, err)
	}
	return cert, nil
}

var errKeyEncrypted = errors.New("the private key is encrypted, but keyfile_password is not set")

// decryptKey returns the unencrypted PEM of a private key. It supports PKCS #8, which current OpenSSL writes, and the
// older format with a DEK-Info header.
func decryptKey(data []byte, password string) ([]byte, error) {
	rest := data
	for {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			return data, nil
		}
		//nolint:staticcheck // the format is deprecated but still in use
		legacy := x509.IsEncryptedPEMBlock(block)
		if !legacy && block.Type != "ENCRYPTED PRIVATE KEY" {
			continue
		}
		if password == "" {
			return nil, errKeyEncrypted
		}
		plain := &pem.Block{Type: block.Type}
		var err error
		if legacy {
			plain.Bytes, err = x509.DecryptPEMBlock(block, []byte(password)) //nolint:staticcheck // see above
		} else {
			plain.Type = "PRIVATE KEY"
			plain.Bytes, err = decryptPKCS8(block.Bytes, password)
		}
		if err != nil {
			return nil, fmt.Errorf(
				"could not decrypt the private key (wrong password, damaged file or unsupported encryption): %w", err,
			)
		}
		return pem.EncodeToMemory(plain), nil
	}
}

// decryptPKCS8 decrypts an encrypted PKCS #8 key and returns it in DER form.
func decryptPKCS8(der []byte, password string) (plain []byte, err error) {
	// The library panics if the IV or the ciphertext has an invalid length.
	defer func() {
		if r := recover(); r != nil {
			plain, err = nil, fmt.Errorf("malformed key: %v", r)
		}
	}()
	registerPBKDF2()
	key, err := pkcs8.ParsePKCS8PrivateKey(der, []byte(password))
	if err != nil {
		return nil, err
	}
	return x509.MarshalPKCS8PrivateKey(key)
}

// registerPBKDF2 replaces the library's PBKDF2, which lacks HMAC-SHA512 and does not limit the iteration count.
var registerPBKDF2 = sync.OnceFunc(func() { // the library's registry is global
	oid := asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 5, 12}
	pkcs8.RegisterKDF(oid, func() pkcs8.KDFParameters { return new(pbkdf2Params) })
})

// maxIterations keeps a damaged file from hanging the agent. OpenSSL writes 2048 or 600000.
const maxIterations = 10_000_000

// pbkdf2Params is PBKDF2-params of RFC 8018.
type pbkdf2Params struct {
	Salt       []byte
	Iterations int
	KeyLength  int                      `asn1:"optional"`
	PRF        pkix.AlgorithmIdentifier `asn1:"optional"`
}

// DeriveKey implements pkcs8.KDFParameters.
func (p *pbkdf2Params) DeriveKey(password []byte, size int) ([]byte, error) {
	if p.Iterations < 1 || p.Iterations > maxIterations {
		return nil, fmt.Errorf("PBKDF2 iteration count %d is out of range", p.Iterations)
	}
	var prf func() hash.Hash
	switch p.PRF.Algorithm.String() {
	case "", "1.2.840.113549.2.7":
		prf = sha1.New
	case "1.2.840.113549.2.9":
		prf = sha256.New
	case "1.2.840.113549.2.11":
		prf = sha512.New
	default:
		return nil, errors.New("PBKDF2 must use HMAC with SHA-1, SHA-256 or SHA-512")
	}
	return pbkdf2.Key(prf, string(password), p.Salt, p.Iterations, size)
}
