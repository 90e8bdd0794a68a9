package repo

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const (
	fakeStages = "release a a SUBJECT=one\nrelease b b\nnightly x x\nnightly y y\nnightly z z\nreads b docs/read.md\n"
	// A target runs the script hooks/TARGET if it exists. Git ignores that directory, so it is not an input.
	fakeMakefile = "ONLY ?=\na b x y z:\n\ttest -z '$(ONLY)'\n\ttest ! -e hooks/$@ || sh hooks/$@\n"
)

// checkout is a git repository with the real scripts of the gates and with fake stages.
type checkout struct {
	t            *testing.T
	dir, results string
}

func newCheckout(t *testing.T, results string) checkout {
	t.Helper()
	c := checkout{t: t, dir: t.TempDir(), results: results}
	c.shell("mkdir -p tools test/integration docs hooks", true)
	contents := map[string]string{"Makefile": fakeMakefile, "test/stages.txt": fakeStages, ".gitignore": "/hooks\n"}
	for _, script := range []string{"tools/gate.sh", "tools/stage.sh", "tools/rerun.sh", "tools/once.sh", "tools/summary.sh"} {
		contents[script] = string(read(t, script))
	}
	for name, text := range contents {
		if err := os.WriteFile(filepath.Join(c.dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c.shell("chmod +x tools/*; touch main.go docs/read.md; git init; git config user.name test; "+
		"git config user.email test@example.com; git add .; git commit -m first", true)
	return c
}

// shell runs a script, checks whether it succeeds, and returns its output.
func (c checkout) shell(script string, succeeds bool) string {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), "bash", "-ec", script)
	cmd.Dir = c.dir
	cmd.Env = append(makeEnv(), "PGHA_RESULTS="+c.results, "GIT_CONFIG_GLOBAL=/dev/null")
	out, err := cmd.CombinedOutput()
	if (err == nil) != succeeds {
		c.t.Fatalf("%s: got error %v, want success = %v\n%s", script, err, succeeds, out)
	}
	return string(out)
}

// expect is like shell, and also checks which stages ran, in which order.
func (c checkout) expect(script string, succeeds bool, stages string) {
	c.t.Helper()
	out := c.shell(script, succeeds)
	var ran strings.Builder
	for _, m := range regexp.MustCompile(`(\w) +(?:passed|FAILED) after`).FindAllStringSubmatch(out, -1) {
		ran.WriteString(m[1])
	}
	if ran.String() != stages {
		c.t.Fatalf("%s: ran the stages %q, want %q\n%s", script, ran.String(), stages, out)
	}
}

func TestReleaseCheck_RepeatsOnlyStagesWithChangedInputs(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	for _, step := range []struct{ change, stages string }{
		{"export ONLY=TestOfTheCaller", "ab"},
		{"echo text >README.md; echo text >docs/chart.svg", ""},
		{"echo text >docs/read.md", "b"},
		{"echo code >main_test.go", ""},
		{"mkdir -p test/integration/one; touch test/integration/one/a_test.go", "a"},
		{"mkdir test/cluster; touch test/cluster/member.go", "ab"},
		{"echo code >main.go", "ab"},
		{"touch added.go", "ab"},
		{"git add .; git commit -m second", ""},
		{"chmod +x main.go", "ab"},
		{"rm main.go", "ab"},
		{"sed -i '1s/$/ SEEDS=2/' test/stages.txt", "a"},
	} {
		c.expect(step.change+"; tools/gate.sh release", true, step.stages)
	}
	newCheckout(t, c.results).expect("tools/gate.sh release", true, "")
}

func TestReleaseCheck_ResumesAfterInterruption(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	const expected = `echo "    verdict  FAIL"` // in the log of a test that seeds a fault
	c.expect("echo '"+expected+"; kill -TERM 0' >hooks/b; setsid --wait tools/gate.sh release", false, "a")
	c.expect("tools/gate.sh release table", false, "")
	c.expect("rm hooks/b; tools/gate.sh release", true, "b")
	c.expect("tools/gate.sh release table", true, "")
	c.expect("tools/gate.sh release 'a*'", true, "a")
	c.expect("tools/gate.sh release misspelled a", false, "")
}

func TestReleaseCheck_InterruptionKeepsEarlierFailure(t *testing.T) {
	t.Parallel()
	for _, failure := range []string{"--- FAIL: TestLoss", "verdict FAIL"} {
		c := newCheckout(t, t.TempDir())
		c.expect("echo 'echo "+failure+"; kill -TERM 0' >hooks/b; setsid --wait tools/gate.sh release", false, "a")
		c.expect("rm hooks/b; tools/gate.sh release", false, "b")
	}
}

func TestReleaseCheck_DiscardsPassIfInputsChangeMeanwhile(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	c.expect("echo 'echo code >main.go' >hooks/b; tools/gate.sh release", false, "ab")
	c.expect("rm hooks/b; git checkout main.go; tools/gate.sh release", true, "b")
}

func TestReleaseCheck_FailedRunBlocksUntilDismissed(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	const dismissFirst = `tools/gate.sh dismiss "$(tools/gate.sh release table | sed -n 's/^    //p' | sed -n 1p)" `
	c.expect("echo false >hooks/x; tools/gate.sh nightly", false, "xyz")
	c.expect("rm hooks/x; echo code >main.go; tools/gate.sh nightly x", false, "x")
	c.expect("tools/gate.sh release", false, "ab")
	c.shell(dismissFirst+"''", false)
	c.shell("tools/gate.sh dismiss x fixed", false)
	c.expect(dismissFirst+"fixed; tools/gate.sh release", true, "")

	// Each failure needs its own dismissal, which does not replace a pass.
	c.expect("echo false >hooks/a; tools/gate.sh release a a", false, "aa")
	c.expect(dismissFirst+"fixed; rm hooks/a; tools/gate.sh release", false, "a")
	c.expect(dismissFirst+"fixed; tools/gate.sh release", true, "")
}

func TestGates_BuildOncePerVersionOfTheProduct(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	c.shell(`echo /dist >>.gitignore; echo "tools/once.sh image sh -c 'echo >>hooks/built'" | tee hooks/a >hooks/b`, true)
	for _, step := range []struct{ script, builds string }{
		{"tools/gate.sh release", "1"},
		{"touch main_test.go; tools/gate.sh release a", "1"},
		{"echo code >main.go; tools/gate.sh release", "2"},
		{"make a", "3"},
		{"tools/gate.sh release b", "4"},
	} {
		c.shell(step.script, true)
		if got := strings.TrimSpace(c.shell("wc -l <hooks/built", true)); got != step.builds {
			t.Fatalf("%s: got %s builds in all, want %s", step.script, got, step.builds)
		}
	}
}

func TestNightly_RunsOldestResultFirst(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	c.expect("tools/gate.sh nightly x y x", true, "xyx")
	c.expect("tools/gate.sh nightly", true, "zyx")
}

func TestSummary_IsPrintedOnceAtTheEnd(t *testing.T) {
	t.Parallel()
	c := newCheckout(t, t.TempDir())
	for command, result := range map[string]string{"true": "passed", "false": "FAILED"} {
		script := "tools/summary.sh tools/stage.sh one true; tools/stage.sh two " + command
		out := c.shell("tools/summary.sh sh -c '"+script+"'", command == "true")
		want := regexp.MustCompile(`Seconds\none +passed +\d+\ntwo +` + result + ` +\d+\ntotal +` + result + ` +\d+\n$`)
		if !want.MatchString(out) || strings.Count(out, "Seconds") != 1 {
			t.Errorf("the output does not end with one summary that matches %s:\n%s", want, out)
		}
	}
}
