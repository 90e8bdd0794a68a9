package keyfile

import (
	"encoding/asn1"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pki/pkitest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// writeKeyPair writes a certificate and its unencrypted key.
func writeKeyPair(t *testing.T) (certFile, keyFile string) {
	t.Helper()
	certificate, rest := pem.Decode(pkitest.NewCA(t).Issue(t, "server", time.Now().Add(time.Hour)))
	certFile = filepath.Join(t.TempDir(), "server.crt")
	keyFile = filepath.Join(t.TempDir(), "server.key")
	for path, text := range map[string][]byte{certFile: pem.EncodeToMemory(certificate), keyFile: rest} {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return certFile, keyFile
}

// openssl encrypts the keys, in the formats that its various versions write.
func TestLoadKeyPair_EncryptedKeys(t *testing.T) {
	pgtest.NeedSystem(t)
	certFile, keyFile := writeKeyPair(t)
	for name, args := range map[string][]string{
		"aes-256 sha256": {"pkcs8", "-topk8", "-v2", "aes-256-cbc", "-v2prf", "hmacWithSHA256"},
		"aes-128 sha1":   {"pkcs8", "-topk8", "-v2", "aes-128-cbc", "-v2prf", "hmacWithSHA1"},
		"aes-192 sha512": {"pkcs8", "-topk8", "-v2", "aes-192-cbc", "-v2prf", "hmacWithSHA512"},
		"traditional":    {"ec", "-aes256"},
	} {
		t.Run(name, func(t *testing.T) {
			out := filepath.Join(t.TempDir(), "enc.key")
			args = append(args, "-in", keyFile, "-out", out, "-passout", "pass:secret")
			if msg, err := exec.Command("openssl", args...).CombinedOutput(); err != nil {
				t.Fatalf("openssl: %v: %s", err, msg)
			}
			if _, err := LoadKeyPair(certFile, out, "secret"); err != nil {
				t.Errorf("right password: %v", err)
			}
			for _, password := range []string{"", "wrong"} {
				if _, err := LoadKeyPair(certFile, out, password); err == nil {
					t.Errorf("password %q: accepted", password)
				}
			}
		})
	}
}

func TestDecryptKey_ReportsWrongPasswordAndDamage(t *testing.T) {
	pgtest.NeedSystem(t)
	_, keyFile := writeKeyPair(t)
	good, err := exec.Command("openssl", "pkcs8", "-topk8", "-v2", "aes-256-cbc", "-in", keyFile, "-passout", "pass:right").Output()
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(good)
	var key struct {
		Algorithm asn1.RawValue
		Data      []byte
	}
	if _, err := asn1.Unmarshal(block.Bytes, &key); err != nil {
		t.Fatal(err)
	}
	key.Data = key.Data[1:] // no longer a multiple of the block size
	if block.Bytes, err = asn1.Marshal(key); err != nil {
		t.Fatal(err)
	}
	for password, data := range map[string][]byte{"wrong": good, "right": pem.EncodeToMemory(block)} {
		_, err := decryptKey(data, password)
		if err == nil || !strings.Contains(err.Error(), "wrong password, damaged file") {
			t.Errorf("password %q: got %v", password, err)
		}
	}
}

func TestLoadKeyPair_KeyInCertificateFile(t *testing.T) {
	certFile, keyFile := writeKeyPair(t)
	cert, err := os.ReadFile(certFile)
	if err != nil {
		t.Fatal(err)
	}
	key, err := os.ReadFile(keyFile)
	if err != nil {
		t.Fatal(err)
	}
	both := filepath.Join(t.TempDir(), "both.pem")
	if err := os.WriteFile(both, append(cert, key...), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := LoadKeyPair(both, "", ""); err != nil {
		t.Error(err)
	}
}

func FuzzEncryptedKey(f *testing.F) {
	f.Add([]byte("-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n"))
	f.Fuzz(func(_ *testing.T, data []byte) {
		_, _ = decryptPKCS8(data, "x")
		_, _ = decryptKey(data, "x")
	})
}
