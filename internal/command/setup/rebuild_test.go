package setup

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// newMember returns a host whose agent has run.
func newMember(t *testing.T, change func(*Options)) *plan {
	t.Helper()
	p := newHost(t, func(o *Options) { o.DataDir = t.TempDir(); change(o) })
	files, err := p.files()
	for _, f := range files { // writeFiles would need the user of the poolers
		writeTestFile(t, f.path, f.text)
	}
	if err = errors.Join(err, p.save()); err != nil {
		t.Fatal(err)
	}
	owner, err := proc.Unprivileged()
	for path, text := range map[string]string{
		filepath.Join(p.DataDir, "PG_VERSION"):                         "15",
		filepath.Join(p.config.Pgha.StateDir, config.SavedDynamicFile): string(p.Settings),
	} {
		if writeTestFile(t, path, text); owner != nil {
			err = errors.Join(err, os.Chown(path, int(owner.Uid), int(owner.Gid)))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func rebuild(t *testing.T, p *plan, token string) error {
	t.Helper()
	return rebuildIfLost(t.Context(), &Options{Config: p.configFile, Token: token}, Console{Err: io.Discard})
}

func TestRebuild_RestoresLostHostFile(t *testing.T) {
	for name, change := range map[string]func(*Options){
		"default":   func(*Options) {},
		"pooler":    func(o *Options) { o.Pooler, o.DNSName = true, "db.example.com" },
		"witness":   func(o *Options) { o.Witness = true },
		"own names": func(o *Options) { o.Name, o.Site, o.Cluster, o.Port = "one", "east", "orders", 5544 },
	} {
		p := newMember(t, change)
		path := p.path(generated.HostFile)
		for fault, damage := range map[string]func() error{
			"truncated":      func() error { return os.Truncate(path, 100) },
			"missing":        func() error { return os.Remove(path) },
			"without values": func() error { return os.WriteFile(path, []byte("{}"), 0o600) },
		} {
			for _, token := range []string{"", p.token()} {
				if err := errors.Join(damage(), rebuild(t, p, token)); err != nil {
					t.Fatalf("%s, %s: %v", name, fault, err)
				}
				if _, output := repairHost(t, p, false); strings.Contains(output, "Warning") {
					t.Errorf("%s, %s: %s", name, fault, output)
				}
			}
			if got := mustPlanAgain(t, p, Options{}); got.token() != p.token() || got.DataDir != p.DataDir {
				t.Errorf("%s, %s: got %+v, want %+v", name, fault, got.host, p.host)
			}
		}
	}
}

func TestRebuild_KeepsEditsAndRefusesOtherClusters(t *testing.T) {
	p := newMember(t, func(*Options) {})
	edited := readTestFile(p.configFile) + "tags: {nofailover: true}\n"
	writeTestFile(t, p.configFile, edited)
	writeTestFile(t, p.path(generated.HostFile), "")
	if err := rebuild(t, p, newHost(t, func(*Options) {}).token()); err == nil {
		t.Error("the token of another cluster was accepted")
	}
	if err := errors.Join(os.Remove(p.path("cluster.secret")), rebuild(t, p, p.token())); err != nil {
		t.Fatal(err)
	}
	if _, output := repairHost(t, p, false); !strings.Contains(output, "was edited") || readTestFile(p.configFile) != edited {
		t.Errorf("the edit was not kept: %s", output)
	}
	if got := readTestFile(p.path("cluster.secret")); got != p.Secrets[0]+"\n" {
		t.Error("the secret was not restored")
	}
}
