package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const chartFile = "helm/pgha/Chart.yaml"

func releaseVersion(t *testing.T) string {
	t.Helper()
	_, rest, _ := strings.Cut(readFile(t, chartFile), `appVersion: "`)
	version, _, _ := strings.Cut(rest, `"`)
	return version
}

func TestVersion_IsTheSameEverywhere(t *testing.T) {
	const chart, image = `(?m)^(?:version|appVersion): "?([^\s"]+)`, `ARG VERSION=(\S+)`
	want := releaseVersion(t)
	for file, pattern := range map[string]string{
		chartFile:                               chart,
		"helm/pgha-operator/Chart.yaml":         chart,
		"helm/pgha/profiles/k3s-helmchart.yaml": `/pgha-(\S+)\.tgz`,
		"docker/Dockerfile":                     image,
		"docker/operator.Dockerfile":            image,
		"../CHANGELOG.md":                       `(?s)^# Changelog.*?\n## v(\S+)`,
	} {
		matches := regexp.MustCompile(pattern).FindAllStringSubmatch(readFile(t, file), -1)
		if len(matches) == 0 {
			t.Errorf("%s has no match for %s", file, pattern)
		}
		for _, m := range matches {
			if m[1] != want {
				t.Errorf("%s has the version %s, want %s", file, m[1], want)
			}
		}
	}
}

func TestVersionScript_FollowsChartAndTag(t *testing.T) {
	dir, release := t.TempDir(), releaseVersion(t)
	source, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	// Each step changes a scratch repository. The patterns are for the suffixes with and without --release.
	for _, step := range []struct{ change, packages, build string }{
		{`(cd "$SOURCE" && cp --parents tools/version.sh deploy/` + chartFile + ` "$HOME")`, "", ""},
		{
			"git init; git config user.name test; git config user.email test@example.com; git add .; git commit -m first",
			"", `\+1\.g\w{7}`,
		},
		{"git tag -a -m release v" + release, "", ""},
		{"echo >>tools/version.sh", `\+1\.g\w{7}\.dirty`, `\+1\.g\w{7}\.dirty`},
		{"git commit -am second", `\+2\.g\w{7}`, `\+2\.g\w{7}`},
	} {
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", step.change+"; tools/version.sh --release; tools/version.sh")
		cmd.Dir, cmd.Env = dir, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "SOURCE=" + source}
		out, err := cmd.CombinedOutput()
		version := regexp.QuoteMeta(release)
		want := regexp.MustCompile(`(^|\n)` + version + step.packages + `\n` + version + step.build + `\n$`)
		if err != nil || !want.Match(out) {
			t.Fatalf("after %s: got %q (%v), want %s", step.change, out, err, want)
		}
	}
}
