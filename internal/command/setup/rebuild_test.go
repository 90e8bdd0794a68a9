package setup

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// newMember returns a host whose agent has run.
func newMember(t *testing.T, change func(*Options)) *planned {
	t.Helper()
	p := firstHost(t, func(o *Options) { o.DataDir = t.TempDir(); change(o) })
	files, err := hostdir.Files(p.host)
	for _, f := range files { // writeFiles would need the user of the poolers
		writeTestFile(t, f.Path, f.Text)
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

func rebuild(t *testing.T, p *planned, token string) error {
	t.Helper()
	return rebuildIfLost(t.Context(), &Options{Config: p.ConfigFile, Token: token}, Console{Err: io.Discard})
}

func TestRebuild_RestoresLostHostFile(t *testing.T) {
	for name, change := range map[string]func(*Options){
		"default":   func(*Options) {},
		"pooler":    func(o *Options) { o.Pooler, o.DNSName = true, "db.example.com" },
		"witness":   func(o *Options) { o.Witness = true },
		"own names": func(o *Options) { o.Name, o.Site, o.Cluster, o.Port = "one", "east", "orders", 5544 },
	} {
		p := newMember(t, change)
		path := p.Path(hostfile.Name)
		for fault, damage := range map[string]func() error{
			"truncated":      func() error { return os.Truncate(path, 100) },
			"missing":        func() error { return os.Remove(path) },
			"without values": func() error { return os.WriteFile(path, []byte("{}"), 0o600) },
		} {
			for _, token := range []string{"", p.Token()} {
				if err := errors.Join(damage(), rebuild(t, p, token)); err != nil {
					t.Fatalf("%s, %s: %v", name, fault, err)
				}
				if _, output := repair(t, p.ConfigFile, false); strings.Contains(output, "Warning") {
					t.Errorf("%s, %s: %s", name, fault, output)
				}
			}
			if got := mustPlanAgain(t, p, Options{}); got.Token() != p.Token() || got.DataDir != p.DataDir {
				t.Errorf("%s, %s: got %+v, want %+v", name, fault, got.host, p.host)
			}
		}
	}
}

func TestRebuild_KeepsEditsAndRefusesOtherClusters(t *testing.T) {
	p := newMember(t, func(*Options) {})
	edited := readTestFile(p.ConfigFile) + "tags: {nofailover: true}\n"
	writeTestFile(t, p.ConfigFile, edited)
	writeTestFile(t, p.Path(hostfile.Name), "")
	if err := rebuild(t, p, firstHost(t, func(*Options) {}).Token()); err == nil {
		t.Error("the token of another cluster was accepted")
	}
	if err := errors.Join(os.Remove(p.Path("cluster.secret")), rebuild(t, p, p.Token())); err != nil {
		t.Fatal(err)
	}
	if _, output := repair(t, p.ConfigFile, false); !strings.Contains(output, "was edited") || readTestFile(p.ConfigFile) != edited {
		t.Errorf("the edit was not kept: %s", output)
	}
	if got := readTestFile(p.Path("cluster.secret")); got != p.Secrets[0]+"\n" {
		t.Error("the secret was not restored")
	}
}
