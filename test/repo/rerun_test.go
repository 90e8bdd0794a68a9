//go:build gotestsum

package repo

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// In each run, TestFlaky fails with the next line of hooks/failures, unless that is empty.
const fakeScenarios = `package fake

import ("os"; "strings"; "testing")

func TestSteady(t *testing.T) {}

func TestFlaky(t *testing.T) {
	text, _ := os.ReadFile("hooks/failures")
	first, rest, _ := strings.Cut(string(text), "\n")
	os.WriteFile("hooks/failures", []byte(rest), 0o600)
	t.Run("step", func(t *testing.T) { if first != "" { t.Error(first) } })
}
`

func TestRerun_OnlyOnceAndNeverForSafety(t *testing.T) {
	t.Parallel()
	tools, err := filepath.Abs("../../tools/ci")
	if err != nil {
		t.Fatal(err)
	}
	for failures, passes := range map[string]bool{"late": true, `late\nlate`: false, "UNSAFE: a row is lost": false} {
		c := newCheckout(t, t.TempDir())
		if err := os.WriteFile(filepath.Join(c.dir, "fake_test.go"), []byte(fakeScenarios), 0o600); err != nil {
			t.Fatal(err)
		}
		c.shell(fmt.Sprintf("rm main.go; echo 'module fake' >go.mod; ln -s '%s' tools/ci; printf '%s' >hooks/failures; "+
			"echo 'tools/rerun.sh go test -count=1 -run ^Test .' >hooks/a", tools, failures), true)
		if out := c.shell("tools/gate.sh release", passes); !strings.Contains(out, " TestFlaky\n") {
			t.Errorf("%s: the table does not name the test:\n%s", failures, out)
		}
		out := c.shell(fmt.Sprintf("printf '%s' >hooks/failures; PGHA_RERUN=1 make a", failures), passes) // as in CI
		if !strings.Contains(out, "FAIL: . TestFlaky") {
			t.Errorf("%s: the output does not name the test:\n%s", failures, out)
		}
		c.shell("printf late >hooks/failures; make a", false) // outside a gate
	}
}
