package roothelper

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

// storedHost writes the files of a new host into a temporary directory.
func storedHost(t *testing.T) *hostfile.Host {
	t.Helper()
	hosts := []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}
	h := &hostfile.Host{
		Choices: hostfile.Choices{Cluster: "main", Hosts: hosts, Port: 5432, PGVersion: 17, SynchronousMode: "quorum"},
		Name:    "db1", Address: hosts[0], EtcdListen: hosts[0], Voter: true, Seeds: hosts,
		BinDir: "/usr/lib/postgresql/17/bin", DataDir: t.TempDir(), ConfigFile: filepath.Join(t.TempDir(), "pgha.yml"),
	}
	var err error
	if h.Settings, err = json.Marshal(h.NewSettings()); err != nil {
		t.Fatal(err)
	}
	if err := h.UseSecret(hostfile.NewSecret()); err != nil {
		t.Fatal(err)
	}
	h.AppVerifier = h.AdminVerifier + "app"
	for _, u := range outdatedFiles(t, h) {
		writeTestFile(t, u.Path, u.Text)
	}
	writeTestFile(t, h.Document().Path, h.Document().Text)
	return h
}

func outdatedFiles(t *testing.T, h *hostfile.Host) []hostdir.Update {
	t.Helper()
	files, err := hostdir.Files(h)
	if err != nil {
		t.Fatal(err)
	}
	updates, err := hostdir.Updates(h, files)
	if err != nil {
		t.Fatal(err)
	}
	return updates
}

func writeTestFile(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func readTestFile(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

// request sends a step to the helper, and returns the error in its reply.
func request(t *testing.T, h *hostfile.Host, step tokenrotation.Step, secret string) error {
	t.Helper()
	var out bytes.Buffer
	in := fmt.Sprintf(`{"step": %q, "secret": %q}`, step, secret)
	if err := Serve(h.ConfigFile, strings.NewReader(in), &out); err != nil {
		t.Fatal(err)
	}
	var reply tokenrotation.HelperReply
	if err := json.Unmarshal(out.Bytes(), &reply); err != nil {
		t.Fatal(err)
	}
	if reply.Error == "" {
		return nil
	}
	return errors.New(reply.Error + "\n" + reply.Hint)
}

func TestServe_CompletesAfterAnyInterruption(t *testing.T) {
	steps := []tokenrotation.Step{
		tokenrotation.Check, tokenrotation.Trust, tokenrotation.Issue, tokenrotation.Drop, tokenrotation.Files,
	}
	for done := range len(steps) + 1 {
		p, abandoned, next := storedHost(t), hostfile.NewSecret(), hostfile.NewSecret()
		for i, step := range slices.Concat(steps[:done], steps) {
			secret := next
			if i < done {
				secret = abandoned
			}
			if err := errors.Join(request(t, p, step, secret), request(t, p, step, secret)); err != nil {
				t.Fatalf("after %d steps: %s: %v", done, step, err)
			}
		}
		secrets, former := readTestFile(p.Path("cluster.secret")), readTestFile(p.Path("cluster.secret.former"))
		if secrets != next+"\n" || !strings.HasPrefix(former, p.Secrets[0]+"\n") {
			t.Errorf("after %d steps: secrets %q, former ones %q", done, secrets, former)
		}
		dir := hostdir.Of(p.ConfigFile)
		rotated, err := dir.Load()
		if err != nil {
			t.Fatal(err)
		}
		if updates := outdatedFiles(t, rotated); len(updates) > 0 || !dir.IsStored(rotated) {
			t.Errorf("after %d steps: init would change %d files, or host.json", done, len(updates))
		}
		for _, account := range []string{"superuser", "replication", "restapi"} {
			if !strings.Contains(readTestFile(p.ConfigFile), profile.Password(next, account)) {
				t.Errorf("after %d steps: the configuration lacks the new password of %s", done, account)
			}
		}
		if strings.Contains(readTestFile(p.ConfigFile), p.AdminVerifier+`"`) {
			t.Errorf("after %d steps: a bootstrap would set the old password of admin", done)
		}
	}
}

func TestServe_RefusesWithoutChange(t *testing.T) {
	p, next := storedHost(t), hostfile.NewSecret()
	for _, tt := range []struct {
		step         tokenrotation.Step
		secret, want string
	}{
		{tokenrotation.Trust, next + "\npost_bootstrap: id", "form of a token"},
		{tokenrotation.Lock, next, "does not follow"},
		{tokenrotation.Issue, next, "does not follow"},
		{tokenrotation.Drop, next, "does not follow"},
		{tokenrotation.Files, next, "does not follow"},
	} {
		if err := request(t, p, tt.step, tt.secret); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.step, err, tt.want)
		}
	}
	for path, want := range map[string]string{p.ConfigFile: "was edited", config.LocalFile(p.ConfigFile): "sets the password"} {
		before := readTestFile(path)
		writeTestFile(t, path, "restapi: {authentication: {password: mine}}\n")
		if err := request(t, p, tokenrotation.Check, ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", path, err, want)
		}
		writeTestFile(t, path, before)
	}
	if readTestFile(p.Path("cluster.secret")) != p.Secrets[0]+"\n" {
		t.Error("the secret has changed")
	}
}

func TestServe_RefusesLongRequest(t *testing.T) {
	h := storedHost(t)
	long := fmt.Sprintf(`{"id": %q, "step": "trust", "secret": %q}`, strings.Repeat("x", maxRequest), hostfile.NewSecret())
	if err := Serve(h.ConfigFile, strings.NewReader(long), io.Discard); err == nil {
		t.Error("the request was accepted")
	}
}

func TestServe_LeavesConversionToInit(t *testing.T) {
	h := &hostfile.Host{ConfigFile: filepath.Join(t.TempDir(), "pgha.yml")}
	writeTestFile(t, h.ConfigFile, readTestFile("../setup/testdata/e15594b0/server/pgha.yml"))
	err := request(t, h, tokenrotation.Check, "")
	if err == nil || !strings.Contains(err.Error(), "run on that host: pgha-agent init") {
		t.Errorf("got %v", err)
	}
	if hostdir.Exists(h.Path(hostfile.Name)) {
		t.Error("the helper has written host.json")
	}
}
