package setup

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func writeTestFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestExistingPlan_TokenHasCurrentSecretAndSettings(t *testing.T) {
	stateDir := t.TempDir()
	o, first := interrupted(t, "  state_dir: "+stateDir+"\n")
	if bytes.Contains(first.configuration(), []byte(first.token.secret)) {
		t.Error("the configuration contains the secret")
	}
	rotated := newToken()
	writeTestFile(t, first.SecretFile, rotated.String()+"\n"+first.token.String()+"\n")
	writeTestFile(t, filepath.Join(stateDir, config.SavedDynamicFile),
		`{"synchronous_mode": true, "pgha": {"backup": {"to": "/mnt/new"}}}`)
	pgtest.Chown(t, filepath.Join(stateDir, config.SavedDynamicFile))
	o.SynchronousMode = "quorum" // as in the first run
	p, err := existingPlan(o)
	if err != nil {
		t.Fatal(err)
	}
	if p.token != rotated || p.SynchronousMode != "on" || p.Backup != "/mnt/new" {
		t.Errorf("got %+v; has the new secret: %t", p.Choices, p.token == rotated)
	}
}

func TestNewPlan_ResumesOnlySecretOfInterruptedRun(t *testing.T) {
	o, first := interrupted(t, "")
	m := testMachine(t, "db1", "10.0.0.1", "15")
	if p, _ := load(t, o, m); p.token != first.token || !p.resumesSecret() {
		t.Error("the secret of the interrupted run was not used")
	}
	writeTestFile(t, first.CAFile, "")
	if p, _ := load(t, o, m); p.token == first.token || p.checkLeftovers() == nil {
		t.Error("the secret of an earlier installation was accepted")
	}
}

func TestStoredBackupOptions_RoundTrip(t *testing.T) {
	p, path := &plan{}, filepath.Join(t.TempDir(), "pgha.conf")
	p.BackupOptions = map[string]string{"repo1-s3-key": "a", "repo1-s3-key-secret": "b=c"}
	writeTestFile(t, path, p.backupOptionsText())
	if got := storedBackupOptions(path); !maps.Equal(got, p.BackupOptions) {
		t.Errorf("got %v", got)
	}
}
