package hostfile

import (
	"crypto/rand"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

// A cluster secret has the form "pgha1-KEY-CHECKSUM". It is the secret of pgha.tls, and every password derives from it,
// so a joining host needs no other. The checksum detects copy and paste errors.
const (
	secretPrefix   = "pgha1-"
	keyLength      = 26 // base32 characters, that is 130 bits
	checksumLength = 6
)

// NewSecret returns a random cluster secret.
func NewSecret() string { return secretOf(rand.Text()[:keyLength]) }

func secretOf(key string) string {
	return secretPrefix + key + "-" + profile.Derive(key, "checksum")[:checksumLength]
}

// KeyOf returns the random part of a cluster secret.
func KeyOf(secret string) string {
	key, _, _ := strings.Cut(strings.TrimPrefix(secret, secretPrefix), "-")
	return key
}

// IsSecret reports whether s has the form and the checksum of a cluster secret.
func IsSecret(s string) bool {
	return len(KeyOf(s)) == keyLength && isName(s) && s == secretOf(KeyOf(s))
}

// Password returns the password of an account. One password reveals neither the token nor any other password.
func (h *Host) Password(account string) string {
	return profile.Password(h.PasswordSecret, account)
}

// AdminPassword returns the initial password of the role admin, or "" if the cluster was adopted and lacks that role.
func (h *Host) AdminPassword() string {
	if h.Adopted != "" {
		return ""
	}
	return h.Password(profile.AdminRole)
}

// DerivePasswords makes secret the source of the passwords.
func (h *Host) DerivePasswords(secret string) (err error) {
	if h.PasswordSecret != secret {
		h.PasswordSecret = secret
		h.AdminVerifier, err = postgres.SCRAMVerifier(h.Password(profile.AdminRole))
	}
	return err
}

// UseSecret makes secret the only trusted one, and the source of the passwords.
func (h *Host) UseSecret(secret string) error {
	h.Secrets = []string{secret}
	return h.DerivePasswords(secret)
}

// Identity returns the certificates of a member, which derive from Secrets.
func (h *Host) Identity() (*pki.Identity, error) {
	return pki.Load(pki.Options{Secret: strings.Join(h.Secrets, "\n")})
}
