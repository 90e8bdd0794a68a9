package setup

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/feature/tokenrotation"
)

const (
	tokenPrefix    = "pgha1"
	tokenSecretLen = 26 // base32 characters, that is 130 bits
	tokenSumLen    = 6
)

// token is the secret that all members of a cluster share. It is the cluster secret of pgha.tls, and every password
// is derived from it, so a joining host needs no other secret. Its text form is "pgha1-SECRET-CHECKSUM"; the
// checksum detects copy and paste errors.
type token struct{ secret string }

func newToken() token { return token{secret: rand.Text()[:tokenSecretLen]} }

// encode returns the token for other hosts, "pgha1-SECRET-CHECKSUM.CHOICES.CHECKSUM".
func (t token) encode(c Choices) string {
	data, _ := json.Marshal(c) //nolint:errchkjson // it has only strings, numbers and booleans
	return t.withPayload(base64.RawURLEncoding.EncodeToString(data))
}

func (t token) withPayload(payload string) string {
	return t.String() + "." + payload + "." + tokenrotation.Derive(t.secret, "choices "+payload)[:tokenSumLen]
}

// parseToken is the inverse of encode. Its error does not contain the token.
func parseToken(text string) (t token, c Choices, _ error) {
	parts := strings.SplitN(text, "-", 3)
	if len(parts) != 3 || parts[0] != tokenPrefix {
		return t, c, errors.New("the value does not have the form " + tokenPrefix + "-SECRET-…")
	}
	t.secret = parts[1]
	fields := strings.Split(text, ".")
	if len(t.secret) != tokenSecretLen || len(fields) != 3 || t.withPayload(fields[1]) != text {
		return t, c, errors.New(
			"the checksum does not match, so the token is incomplete, mistyped or from an older pgha",
		)
	}
	decoder := json.NewDecoder(base64.NewDecoder(base64.RawURLEncoding, strings.NewReader(fields[1])))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&c); err != nil {
		return t, c, fmt.Errorf("the token needs a newer version of pgha: %w", err)
	}
	return t, c, nil
}

func (t token) String() string {
	return tokenPrefix + "-" + t.secret + "-" + tokenrotation.Derive(t.secret, "checksum")[:tokenSumLen]
}

// password returns the password of an account. One password reveals neither the token nor any other password.
func (t token) password(account string) string { return tokenrotation.Password(t.String(), account) }
