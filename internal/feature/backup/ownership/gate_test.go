package ownership

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestGate_AdmitsOnlyCheckedSettingsAndMarkedDirectories(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // the server may find only the backup tool
	g := gate{dir: filepath.Join(t.TempDir(), "it's 100%")}
	marker := filepath.Join(t.TempDir(), ` a "marker\`)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	command := func(use, key string) *exec.Cmd {
		return exec.CommandContext(t.Context(), "/bin/sh", g.path(config.GateScript), use, key)
	}
	check := func(key string, reads bool, refusal string) {
		t.Helper()
		if out, err := command(config.GateRead, key).CombinedOutput(); (err == nil) != reads || len(out) > 0 {
			t.Errorf("reading: got %q and error %v, want a success: %t", out, err, reads)
		}
		out, err := command(config.GateWrite, key).CombinedOutput()
		if (err == nil) != (refusal == "") || !strings.Contains(string(out), refusal) {
			t.Errorf("writing: got %q and error %v, want the refusal %q", out, err, refusal)
		}
	}
	must(g.reset())
	must(g.set("a", "another\ncluster", nil))
	check("a", false, "another cluster")
	must(g.set("a", "", []string{marker}))
	check("a", true, marker+" is missing")
	must(os.WriteFile(marker, nil, 0o600))
	check("a", true, "")
	must(g.set("b", "", nil))
	check("a", false, "pgha.backup has changed")
	check("b", true, "")

	// After a start, a command gets the new verdict, whether it begins before or after the check.
	for _, refusal := range []string{"", "another cluster"} {
		must(g.reset())
		if left := g.files(verdictPrefix); len(left) > 0 {
			t.Fatalf("the verdicts %v have survived a start", left)
		}
		waiting := command(config.GateWrite, "b")
		must(waiting.Start())
		must(g.set("b", refusal, nil))
		if err := waiting.Wait(); (err == nil) != (refusal == "") {
			t.Errorf("got %v after the refusal %q", err, refusal)
		}
	}
}
