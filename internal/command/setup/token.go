package setup

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strings"
)

const (
	tokenPrefix    = "pgha1"
	tokenSecretLen = 26 // base32 characters, that is 130 bits
	tokenSumLen    = 6
	passwordLen    = 32 // hexadecimal digits, that is 128 bits
)

// token is the secret that all members of a cluster share. It is the cluster secret of pgha.tls, and every password
// is derived from it, so a joining host needs no other secret. Its text form is "pgha1-SECRET-CHECKSUM"; the
// checksum detects copy and paste errors.
type token struct{ secret string }

func newToken() token { return token{secret: rand.Text()[:tokenSecretLen]} }

// parseToken returns an error that does not contain the token.
func parseToken(text string) (token, error) {
	parts := strings.Split(text, "-")
	if len(parts) != 3 || parts[0] != tokenPrefix {
		return token{}, errors.New("the value does not have the form " + tokenPrefix + "-SECRET-CHECKSUM")
	}
	t := token{secret: parts[1]}
	if len(t.secret) != tokenSecretLen || t.String() != text {
		return token{}, errors.New("the checksum does not match, so the token is incomplete or mistyped")
	}
	return t, nil
}

func (t token) String() string {
	return tokenPrefix + "-" + t.secret + "-" + t.derive("checksum")[:tokenSumLen]
}

// password returns the password of an account. One password reveals neither the token nor any other password.
func (t token) password(account string) string { return t.derive("password " + account)[:passwordLen] }

// derive returns HMAC-SHA256(secret, label) in hexadecimal. The labels must never change: hosts that are set up by
// different versions of pgha must derive the same passwords.
func (t token) derive(label string) string {
	mac := hmac.New(sha256.New, []byte(t.secret))
	mac.Write([]byte(label))
	return hex.EncodeToString(mac.Sum(nil))
}
