//go:build integration && backups

package backup

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const azureAccount, azureSecret = "pgha", "test-secret-5c2e"

// azurite is Microsoft's emulator of Azure Blob Storage, with TLS and the container "backups".
type azurite struct {
	port     string
	key, sas string // the account's shared key, and a SAS token
	client   *http.Client
}

func newAzurite(t *testing.T) *azurite {
	t.Helper()
	sample := httptest.NewTLSServer(nil) // for its certificate, and a client that trusts it
	sample.Close()
	key, err := x509.MarshalPKCS8PrivateKey(sample.TLS.Certificates[0].PrivateKey)
	file := filepath.Join(t.TempDir(), "server.pem")
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: sample.Certificate().Raw}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := errors.Join(err, os.WriteFile(file, text, 0o600)); err != nil {
		t.Fatal(err)
	}
	a := &azurite{
		port: strconv.Itoa(pgtest.FreePort(t)), key: base64.StdEncoding.EncodeToString([]byte(azureSecret)),
		sas: accountSAS(), client: sample.Client(),
	}
	server := exec.Command("azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", a.port, "--cert", file, "--key", file,
		"--inMemoryPersistence", "--skipApiVersionCheck", "--disableTelemetry", "--silent")
	server.Dir, server.Env = filepath.Dir(file), append(os.Environ(), "AZURITE_ACCOUNTS="+azureAccount+":"+a.key)
	if err := server.Start(); err != nil {
		t.Fatalf("%v: run make backups", err)
	}
	t.Cleanup(func() { _, _ = server.Process.Kill(), server.Wait() })
	ctx, cancel := context.WithTimeout(t.Context(), harness.BackupTimeout)
	defer cancel()
	for {
		if _, err = a.container(ctx, http.MethodPut, ""); err == nil {
			return a
		}
		if wait.For(ctx, 200*time.Millisecond) != nil {
			t.Fatalf("could not create the container: %v", err)
		}
	}
}

// accountSAS returns a token for all containers and blobs of the account.
func accountSAS() string {
	const permissions, version = "rwdlac", "2019-12-12"
	expiry := time.Now().Add(24 * time.Hour).UTC().Format(time.RFC3339)
	mac := hmac.New(sha256.New, []byte(azureSecret))
	fmt.Fprintf(mac, "%s\n%s\nb\nco\n\n%s\n\nhttps\n%s\n", azureAccount, permissions, expiry, version)
	return url.Values{
		"sp": {permissions}, "ss": {"b"}, "srt": {"co"}, "se": {expiry}, "spr": {"https"}, "sv": {version},
		"sig": {base64.StdEncoding.EncodeToString(mac.Sum(nil))},
	}.Encode()
}

// container sends a request for the container, and returns the body of the response.
func (a *azurite) container(ctx context.Context, method, query string) (string, error) {
	address := fmt.Sprintf("https://127.0.0.1:%s/%s/backups?restype=container&%s%s", a.port, azureAccount, a.sas, query)
	request, err := http.NewRequestWithContext(ctx, method, address, nil)
	if err != nil {
		return "", err
	}
	response, err := a.client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s: %s", response.Status, body)
	}
	return string(body), err
}

// The cluster starts with a wrong key, continues with the right one, and then with a SAS token, which the chart's
// profile for AKS uses.
func TestBackup_Azure(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	azure, include := newAzurite(t), pgtest.Dir(t)
	setKey := func(kind, key string) {
		text := fmt.Sprintf("[global]\nrepo1-azure-key-type=%s\nrepo1-azure-key=%s\n", kind, key)
		file := filepath.Join(include, "secrets.conf")
		if err := errors.Join(os.WriteFile(file+".new", []byte(text), 0o644), os.Rename(file+".new", file)); err != nil {
			t.Fatal(err)
		}
	}
	wrongKey := base64.StdEncoding.EncodeToString([]byte("another " + azureSecret))
	setKey("shared", wrongKey)
	o := cluster.Options{Names: harness.OnlyPrimary(), TTL: expiringTTL, Idle: true}
	o.Env = func(string) []string { return []string{"PGBACKREST_REPO1_AZURE_ACCOUNT=" + azureAccount} }
	s := harness.New(t, harness.WithBackup(o, map[string]any{
		"to": "azblob://backups/some/prefix",
		"pgbackrest": map[string]any{"include": include, "global": map[string]any{
			"repo1-storage-host": "127.0.0.1", "repo1-storage-port": azure.port, "repo1-storage-verify-tls": "n",
			"compress-type": "lz4", "repo1-retention-full": 1,
		}},
	}))
	only := s.Members[0]
	s.Must(s.StartAll())
	s.Must(s.WaitLog(s.Ctx, only, harness.BackupTimeout, "could not bootstrap", "AuthorizationFailure", "credentials"))
	setKey("shared", azure.key)
	s.Step("a shared key: backup and point-in-time recovery", func(s *harness.Scenario) {
		waitRestorable(s)
		s.SQL(only, "CREATE TABLE orders AS SELECT 1 AS id")
		target := serverTime(s, only)
		s.SQL(only, "INSERT INTO orders VALUES (2)")
		restore(s, "--to-time", target, "--accept", "--member", only.Name)
		waitOrders(s, "1")
	})
	// From 2.59 on, pgBackRest deletes in batches, for which Azurite accepts no account SAS.
	s.Step("a shared key: expiry", func(s *harness.Scenario) {
		before := s.WaitBackups(1).Repos[0].Backups[0].Name
		s.MustPghactl("backup", "now")
		after := s.WaitBackups(1).Repos[0].Backups[0].Name
		blobs, err := azure.container(s.Ctx, http.MethodGet, "&comp=list&prefix=some/prefix/backup/")
		s.Must(err)
		if strings.Contains(blobs, "/"+before+"/") || !strings.Contains(blobs, "/"+after+"/backup.manifest") {
			s.Errorf("want backup %s instead of %s below the prefix, got %s", after, before, blobs)
		}
	})
	s.Step("a SAS token: archiving, and recovery from a lost volume", func(s *harness.Scenario) {
		setKey("sas", azure.sas)
		s.SQL(only, "INSERT INTO orders VALUES (3)")
		s.ArchiveNow(only)
		_, signature, _ := strings.Cut(azure.sas, "sig=")
		signature, _, _ = strings.Cut(signature, "&")
		checkNoSecret(s, wrongKey, azure.key, signature)
		s.Must(only.Crash(s.Ctx))
		s.Must(errors.Join(os.RemoveAll(only.DataDir()), os.RemoveAll(only.StateDir()), only.PowerOn(s.Ctx)))
		restoreEmptyMember(s)
		waitOrders(s, "1 3")
	})
}
