package memberkey

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func fixed(keys ...key) *Ring { return &Ring{func() []key { return keys }} }
func filled(b byte) key       { return key{Secret: bytes.Repeat([]byte{b}, keySize)} }

func accepts(recipient, sender *Ring) bool {
	return recipient.Verify(sender.Sign("GET", "/x", nil), "GET", "/x", nil)
}

func TestProof_CoversRequestPasswordAndCluster(t *testing.T) {
	ring := New("secret", "demo")
	proof := ring.Sign("POST", "/a?b", []byte("body"))
	for _, r := range [][3]string{{"PUT", "/a?b", "body"}, {"POST", "/a?c", "body"}, {"POST", "/a?b", "other"}} {
		if ring.Verify(proof, r[0], r[1], []byte(r[2])) {
			t.Errorf("the proof is valid for %q", r)
		}
	}
	var copied *Ring
	if text, err := json.Marshal(ring); err != nil || json.Unmarshal(text, &copied) != nil || !accepts(copied, ring) {
		t.Errorf("a copy through JSON rejects the proof: %v", err)
	}
	for name, other := range map[string]*Ring{
		"password": New("secreT", "demo"), "cluster": New("secret", "other"), "none": New("", "demo"),
	} {
		if accepts(ring, other) || accepts(other, ring) {
			t.Errorf("accepted with a different %s", name)
		}
	}
	if accepts(nil, nil) {
		t.Error("a ring without keys accepted an empty proof")
	}
}

func TestUpdate_KeepsPreviousKeyForGracePeriod(t *testing.T) {
	for age, want := range map[time.Duration]bool{time.Hour: true, gracePeriod + time.Minute: false} {
		path, changed := filepath.Join(t.TempDir(), fileName), time.Now().Add(-age)
		var keys []key
		// The second update is a change of the password, and the third a restart that must not extend the period.
		for i, k := range []key{filled(1), filled(2), filled(2)} {
			var err error
			if keys, err = update(path, changed.Add(time.Duration(i/2)*time.Hour), func([]key) key { return k }); err != nil {
				t.Fatal(err)
			}
		}
		ring, old := fixed(keys...), fixed(filled(1))
		if accepts(ring, old) != want || accepts(old, ring) != want || !accepts(ring, fixed(filled(2))) {
			t.Errorf("%s after the change: want the old key to be valid: %t", age, want)
		}
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("got file %v and error %v, want mode 0600", info, err)
		}
	}
}

func TestOpen_ReusesKeyOfSamePassword(t *testing.T) {
	dir, saved := t.TempDir(), filled(1)
	saved.Check = check(saved.Secret, "secret", "demo")
	if _, err := update(filepath.Join(dir, fileName), time.Now(), func([]key) key { return saved }); err != nil {
		t.Fatal(err)
	}
	for i, password := range []string{"secret", "changed"} {
		if keys := Open(dir, password, "demo", func(err error) { t.Error(err) }).keys(); len(keys) != i+1 {
			t.Errorf("password %q: got %d keys, want %d", password, len(keys), i+1)
		}
	}
}

func TestOpen_WorksWithoutItsFile(t *testing.T) {
	var reported error
	ring := Open(filepath.Join(t.TempDir(), "missing"), "secret", "demo", func(err error) { reported = err })
	if !accepts(ring, ring) || reported == nil {
		t.Errorf("want a working ring and an error, got error %v", reported)
	}
}

func FuzzVerify(f *testing.F) {
	ring := fixed(filled(1))
	proof := ring.Sign("GET", "/x", nil)
	f.Add(",," + proof[1:])
	f.Fuzz(func(t *testing.T, header string) {
		if ring.Verify(header, "GET", "/x", nil) && !strings.Contains(header, proof) {
			t.Errorf("accepted %q", header)
		}
	})
}
