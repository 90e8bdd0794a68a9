package hostfile

import (
	"encoding/base64"
	"encoding/json"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/migrate"
	"github.com/pgha/pgha/internal/profile"
)

// TokenHint is the remedy for a missing or invalid token.
const TokenHint = "to print the token, run pgha-agent init on a host that is already set up"

// Token returns the token for other hosts.
func (h *Host) Token() string { return EncodeToken(h.Secrets[0], h.Choices) }

// EncodeToken returns the token "SECRET.CHOICES.CHECKSUM".
func EncodeToken(secret string, c Choices) string {
	data, _ := json.Marshal(c) //nolint:errchkjson // its raw message has been parsed
	return signToken(secret, base64.RawURLEncoding.EncodeToString(data))
}

func signToken(secret, payload string) string {
	return secret + "." + payload + "." + profile.Derive(KeyOf(secret), "choices "+payload)[:checksumLength]
}

// ParseToken is the inverse of EncodeToken, and validates the choices. Its error does not contain the token.
func ParseToken(text string) (secret string, c Choices, _ error) {
	refuse := func(problem string) (string, Choices, error) {
		return "", Choices{}, errhint.Flag("token", "", problem, TokenHint)
	}
	fields := strings.Split(text, ".")
	if !strings.HasPrefix(text, secretPrefix) {
		return refuse("the value does not have the form " + secretPrefix + "SECRET-…")
	}
	if len(fields) != 3 || !IsSecret(fields[0]) || signToken(fields[0], fields[1]) != text {
		return refuse("the checksum does not match, so the token is incomplete or mistyped")
	}
	data, err := base64.RawURLEncoding.DecodeString(fields[1])
	if err := checkFormat("the token", data); err != nil {
		return "", Choices{}, err
	}
	if err == nil {
		err = decodeStrictly(migrate.TokenChoices(data), &c)
	}
	if err != nil {
		return refuse("the token needs a newer version of pgha: " + err.Error())
	}
	if err := c.Validate(); err != nil {
		return refuse("it has an invalid value: " + err.Error())
	}
	return fields[0], c, nil
}
