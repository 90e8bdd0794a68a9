package postgres

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/text/secure/precis"
)

const (
	scramRounds = 4096
	// maxScramRounds bounds the work for a stored verifier, which its role can choose.
	maxScramRounds = 100_000
)

// SCRAMVerifier returns a SCRAM-SHA-256 verifier of password with a random salt, as PostgreSQL stores it.
func SCRAMVerifier(password string) (string, error) {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails on Linux
	return scramVerifier(password, salt, scramRounds)
}

// PasswordClause returns the clause of CREATE ROLE and ALTER ROLE that sets a password. It contains only a
// SCRAM-SHA-256 verifier, so the password does not reach the server or its log.
func PasswordClause(password string) (string, error) {
	verifier, err := SCRAMVerifier(password)
	return "PASSWORD '" + verifier + "'", err // base64, digits, "$" and ":" only
}

// PasswordMatches reports whether verifier, from pg_authid, is a SCRAM-SHA-256 verifier of password.
func PasswordMatches(verifier, password string) bool {
	fields := strings.FieldsFunc(verifier, func(r rune) bool { return r == '$' || r == ':' })
	if len(fields) != 5 {
		return false
	}
	rounds, errRounds := strconv.Atoi(fields[1])
	salt, errSalt := base64.StdEncoding.DecodeString(fields[2])
	validRounds := errRounds == nil && rounds >= 1 && rounds <= maxScramRounds
	if !validRounds || errSalt != nil {
		return false
	}
	want, err := scramVerifier(password, salt, rounds)
	return err == nil && hmac.Equal([]byte(want), []byte(verifier))
}

func scramVerifier(password string, salt []byte, rounds int) (string, error) {
	if strings.IndexByte(password, 0) >= 0 {
		return "", errors.New("password must not contain a zero byte")
	}
	// Like PostgreSQL, use the raw password if it cannot be normalized.
	if normal, err := precis.OpaqueString.String(password); err == nil {
		password = normal
	}
	salted, err := pbkdf2.Key(sha256.New, password, salt, rounds, sha256.Size)
	if err != nil {
		return "", err
	}
	mac := func(word string) []byte {
		h := hmac.New(sha256.New, salted)
		h.Write([]byte(word))
		return h.Sum(nil)
	}
	stored := sha256.Sum256(mac("Client Key"))
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", rounds, b64(salt), b64(stored[:]), b64(mac("Server Key"))), nil
}

// openLocalSession is like openSession for the superuser on the local server. If the password is rejected, it tries
// those that a rotation replaced, because this server may not have replayed the change.
func (c *connector) openLocalSession(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := openSession(ctx, cfg)
	if sqlState(err) != codeWrongPassword {
		return conn, err
	}
	for _, password := range c.now.Load().Superuser.Replaced {
		earlier := cfg.Copy()
		earlier.Password = password
		if conn, again := openSession(ctx, earlier); sqlState(again) != codeWrongPassword {
			return conn, again
		}
	}
	return nil, err
}
