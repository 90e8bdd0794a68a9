package profile

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

// Existing clusters have stored the results of these functions as their passwords, and members of different versions
// must derive the same ones. Never change a formula or a label.

// passwordLength is the number of hexadecimal digits of a derived password, which has 128 bits.
const passwordLength = 32

// Derive returns HMAC-SHA256(key, label) in hexadecimal.
func Derive(key, label string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(label))
	return hex.EncodeToString(mac.Sum(nil))
}

// Password returns the password that an account on hosts gets from a cluster secret "pgha1-KEY-CHECKSUM". A secret of
// another form is the key itself.
func Password(secret, account string) string {
	if parts := strings.Split(secret, "-"); len(parts) == 3 {
		secret = parts[1]
	}
	return Derive(secret, "password "+account)[:passwordLength]
}

// The labels of ContainerPassword.
const (
	ContainerReplication = "REPLICATION_PASSWORD"
	ContainerRESTAPI     = "RESTAPI_PASSWORD"
)

// ContainerPassword returns the password that an account in a container or pod gets if it was given none. secret is the
// result of pki.SecretFromPassword for the superuser's password.
func ContainerPassword(secret, label string) string {
	sum := sha256.Sum256([]byte("pgha " + label + " " + secret))
	return hex.EncodeToString(sum[:])[:passwordLength]
}
