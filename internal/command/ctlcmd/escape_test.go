package ctlcmd

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestRun_EscapesTextFromTheStore(t *testing.T) {
	const hostile = "x\x1b[2J\x1b]0;title\a\u009b"
	f := newFakeCluster(t)
	defer f.close()
	if err := f.healthy(); err != nil {
		t.Fatal(err)
	}
	if err := f.putMember(hostile, map[string]any{"state": hostile, "role": "replica"}); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"list"}, {"topology"}, {"list", "-o", "json"}, {"list", "-f", "tsv"}} {
		e, _, _ := offline()
		var out bytes.Buffer
		e.stdout, e.stderr = &out, &out
		e.openStore = func(_ context.Context, s settings) (store, error) { return f.server.Store(s.basePath()), nil }
		run(t.Context(), e, append(args, "--scope", fakeScope))
		if got := out.String(); strings.ContainsAny(got, "\x1b\a\u009b") || !strings.Contains(got, `\u001b`) {
			t.Errorf("%s printed %q", args, got)
		}
	}
}

// Output that does not go through env would bypass the filter.
func TestSource_PrintsOnlyThroughEnv(t *testing.T) {
	direct := regexp.MustCompile(`os\.Std(out|err)|fmt\.Print`)
	allowed := regexp.MustCompile(`(?ms)^func (osEnv|runEditor)\(.*?^}`)
	paths, _ := filepath.Glob("*.go")
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if text = allowed.ReplaceAll(text, nil); !strings.HasSuffix(path, "_test.go") && direct.Match(text) {
			t.Errorf("%s uses %s: write to env.stdout or env.stderr", path, direct.Find(text))
		}
	}
}
