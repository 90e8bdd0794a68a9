// Package memberkey lets members without a cluster certificate authenticate their requests to each other. They derive
// a key from a password that they already share, and attach an HMAC of each request: the proof.
//
// A proof protects against clients that can reach the REST API port. It does not encrypt, and a client that can read
// the traffic can repeat a request that it has seen. Use pgha.tls against that.
package memberkey

import (
	"bytes"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// Header is the request header that holds the proofs, one for each key of the sender.
const Header = "Pgha-Member-Proof"

const (
	// iterations follows OWASP's recommendation for PBKDF2-HMAC-SHA512. A guess at the password then costs far more
	// with an observed proof than with an observed SCRAM exchange, which has 4,096 iterations.
	iterations = 210_000
	keySize    = 32
	// gracePeriod is how long a key stays valid after its password was changed, so that the members can be
	// reconfigured one at a time.
	gracePeriod = 24 * time.Hour
	maxKeys     = 3
	fileName    = "member-keys.json"
)

type key struct {
	Secret  []byte    `json:"secret"`
	Expires time.Time `json:"expires,omitzero"` // zero for the key of the current password
	// Check identifies the password and the cluster, so that a restarted agent need not derive the key again.
	Check []byte `json:"check,omitempty"`
}

func (k key) valid(now time.Time) bool {
	return len(k.Secret) == keySize && (k.Expires.IsZero() || now.Before(k.Expires))
}

// Ring holds the key of the current password and those of recent passwords. It is immutable and safe for concurrent
// use. The first call of any method derives the key, which takes about 0.2 s. A nil Ring has no keys.
//
// The JSON encoding contains the keys. It is meant for passing them to a child process.
type Ring struct {
	keys func() []key
}

// New returns the ring of a password in the cluster named scope, or nil if the password is empty.
func New(password, scope string) *Ring {
	if password == "" {
		return nil
	}
	return &Ring{sync.OnceValue(func() []key { return []key{derive(password, scope)} })}
}

// Open is like New, but also keeps the keys of recent passwords, in a file in dir. If the file cannot be read or
// written, the ring still works and onError is called.
func Open(dir, password, scope string, onError func(error)) *Ring {
	if password == "" {
		return nil
	}
	return &Ring{sync.OnceValue(func() []key {
		keys, err := update(filepath.Join(dir, fileName), time.Now(), func(stored []key) key {
			if len(stored) > 0 && hmac.Equal(stored[0].Check, check(stored[0].Secret, password, scope)) {
				return stored[0]
			}
			return derive(password, scope)
		})
		if err != nil {
			onError(err)
		}
		return keys
	})}
}

func derive(password, scope string) key {
	// The only errors are for invalid lengths. Without a secret the key is never valid.
	secret, _ := pbkdf2.Key(sha512.New, password, []byte("pgha member key of cluster "+scope), iterations, keySize)
	return key{Secret: secret, Check: check(secret, password, scope)}
}

// check is fast, so its result must stay as private as the password file.
func check(secret []byte, password, scope string) []byte {
	mac := hmac.New(sha256.New, secret)
	fmt.Fprintf(mac, "check %q %q", password, scope)
	return mac.Sum(nil)
}

// update makes the result of choose the first key in the file, and returns the keys even if it fails.
func update(path string, now time.Time, choose func(stored []key) key) ([]key, error) {
	var stored []key
	before, readErr := os.ReadFile(path)
	if readErr == nil {
		readErr = json.Unmarshal(before, &stored)
	} else if errors.Is(readErr, fs.ErrNotExist) {
		readErr = nil
	}
	current := choose(stored)
	keys := []key{current}
	for _, k := range stored {
		if k.Expires.IsZero() {
			k.Expires, k.Check = now.Add(gracePeriod), nil
		}
		if k.valid(now) && !bytes.Equal(k.Secret, current.Secret) && len(keys) < maxKeys {
			keys = append(keys, k)
		}
	}
	after, err := json.Marshal(keys) //nolint:gosec // the file is private to the agent
	if err == nil && !bytes.Equal(before, after) {
		// If a crash undoes the rename, the next start repeats the update.
		err = fsutil.Replace(path, after, (*os.File).Sync)
	}
	if err = errors.Join(readErr, err); err != nil {
		return keys, fmt.Errorf("could not update %s: %w", path, err)
	}
	return keys, nil
}

// Prepare derives the key, so that later calls do not wait.
func (r *Ring) Prepare() {
	if r != nil {
		r.keys()
	}
}

// Sign returns the value of Header for a request. target is the path with the query. Without keys it returns "".
func (r *Ring) Sign(method, target string, body []byte) string {
	return strings.Join(r.proofs(method, target, body), ",")
}

// Verify reports whether header holds a proof of this request under one of the keys.
func (r *Ring) Verify(header, method, target string, body []byte) bool {
	given := strings.SplitN(header, ",", maxKeys)
	return slices.ContainsFunc(r.proofs(method, target, body), func(want string) bool {
		return slices.ContainsFunc(given, func(got string) bool { return hmac.Equal([]byte(got), []byte(want)) })
	})
}

func (r *Ring) proofs(method, target string, body []byte) (proofs []string) {
	if r == nil {
		return nil
	}
	message := fmt.Appendf(nil, "%q %q %x", method, target, sha256.Sum256(body))
	for _, k := range r.keys() {
		if k.valid(time.Now()) {
			mac := hmac.New(sha256.New, k.Secret)
			mac.Write(message)
			proofs = append(proofs, hex.EncodeToString(mac.Sum(nil)))
		}
	}
	return proofs
}

// MarshalJSON encodes the keys.
func (r *Ring) MarshalJSON() ([]byte, error) { return json.Marshal(r.keys()) }

// UnmarshalJSON is the inverse of MarshalJSON.
func (r *Ring) UnmarshalJSON(data []byte) error {
	var keys []key
	r.keys = func() []key { return keys }
	return json.Unmarshal(data, &keys)
}
