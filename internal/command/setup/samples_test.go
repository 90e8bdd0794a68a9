package setup

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/test/samples"
)

// sampleHost copies a host's files into new directories, which replace the paths in them, and returns its pgha.yml.
func sampleHost(t *testing.T, files fs.FS) string {
	t.Helper()
	dir, data := t.TempDir(), t.TempDir()
	paths := strings.NewReplacer("/etc/pgha", dir, hostfile.BaseDir+"/14", data)
	err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := fs.ReadFile(files, name)
		writeTestFile(t, filepath.Join(dir, name), paths.Replace(string(text)))
		return err
	})
	version := filepath.Join(data, "main", "PG_VERSION")
	writeTestFile(t, version, "14")
	owner, ownerErr := proc.Unprivileged()
	if err = errors.Join(err, ownerErr); owner != nil {
		err = errors.Join(err, os.Chown(version, int(owner.Uid), int(owner.Gid)))
	}
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "pgha.yml")
}

func TestSamples_HostsOpenWhole(t *testing.T) {
	samples.Hosts(t, func(t *testing.T, files fs.FS) {
		path := sampleHost(t, files)
		stored := func(name string) string { return readTestFile(filepath.Join(filepath.Dir(path), name)) }
		description := stored(hostfile.Name)
		loadFile := config.Load
		if stored("pooler.env") == "" { // a witness
			loadFile = config.LoadClient
		}
		old, err := loadFile(path, nil)
		if err != nil || len(old.Warnings)+len(old.Mistakes)+len(old.Ignored) > 0 {
			t.Fatalf("could not load pgha.yml as it is: %v, %+v", err, old)
		}
		if err := convertHost(path, io.Discard); err != nil {
			t.Fatal(err)
		}
		h, err := hostdir.Of(path).Load()
		if err != nil {
			t.Fatal(err)
		}
		if description != "" {
			samples.CheckWhole(t, []byte(description), h)
		}

		token := strings.TrimSpace(stored("token"))
		secret, choices, err := hostfile.ParseToken(token)
		payload, decodeErr := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
		if err := errors.Join(err, decodeErr); err != nil {
			t.Fatal(err)
		}
		samples.CheckMoved(t, payload, choices)
		choices.BackupOptions = h.BackupOptions // format 1 has them only in the token and in /etc/pgbackrest
		// A witness keeps no choices about PostgreSQL.
		if h.IsWitness() {
			choices = choices.ForWitness()
			choices.Port = h.Port
		}
		if got, want := h.Token(), hostfile.EncodeToken(secret, choices); got != want {
			t.Errorf("the host has the choices\n%+v\nbut its token has\n%+v", h.Choices, choices)
		}

		// Files that are generated again must keep the secrets, and what the agent and the poolers read from them.
		generatedFiles, err := hostdir.Files(h)
		if err != nil {
			t.Fatal(err)
		}
		oldEnv := stored("pooler.env")
		for _, f := range generatedFiles {
			name, _ := filepath.Rel(filepath.Dir(path), f.Path)
			if slices.Contains([]string{"ca.crt", "cluster.secret", "pooler/password"}, name) && f.Text != stored(name) {
				t.Errorf("%s has changed", name)
			}
			if name == "pgha.yml" || name == "pooler.env" {
				writeTestFile(t, f.Path, f.Text)
			}
		}
		for _, variable := range regexp.MustCompile(`(?m)^PGHA_\w+=`).FindAllString(oldEnv, -1) {
			if !strings.Contains(stored("pooler.env"), variable) {
				t.Errorf("pooler.env has lost %s", variable)
			}
		}
		if hostdir.Exists(config.LocalFile(path)) || stored("pooler.local.env") != "" {
			t.Errorf("unchanged files have edits:\n%s%s", readTestFile(config.LocalFile(path)), stored("pooler.local.env"))
		}
		now, err := loadFile(path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(passwords(now), passwords(old)) {
			t.Error("the passwords have changed")
		}
		samples.CheckWhole(t, encodeSections(t, old), json.RawMessage(encodeSections(t, now)))
	})
	samples.Key(t, recoveryKey)
}

// encodeSections returns the settings of c that matter after the bootstrap.
func encodeSections(t *testing.T, c *config.Config) []byte {
	t.Helper()
	text, err := json.Marshal([]any{c.Scope, c.Name, c.Site, c.RestAPI, c.PostgreSQL, c.Pgha})
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestNewerFormat_IsRefusedByName(t *testing.T) {
	const newer = `{"format": 99, "hosts": "of another type"}`
	path := filepath.Join(t.TempDir(), "pgha.yml")
	hostFile := filepath.Join(filepath.Dir(path), hostfile.Name)
	writeTestFile(t, hostFile, newer)
	_, _, err := loadServer(path, "")
	if refusal, ok := errors.AsType[*storedformat.Error](err); !ok || refusal.What != hostFile || refusal.Found != 99 {
		t.Errorf("got %v", err)
	}
	if err := rebuildIfLost(t.Context(), &Options{Config: path}, Console{}); readTestFile(hostFile) != newer {
		t.Errorf("the file was rebuilt: %v", err)
	}
}
