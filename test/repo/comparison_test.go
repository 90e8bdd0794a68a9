package repo

import (
	"bytes"
	"regexp"
	"strings"
	"testing"
)

func TestComparison_EveryYesNamesATest(t *testing.T) {
	tests, onKubernetes, claims := testNames(t), kubernetesTests(t), 0
	for line := range strings.Lines(string(read(t, "docs/comparison.md"))) {
		cells := strings.Split(line, "|")
		if len(cells) != 7 || regexp.MustCompile(`^ *(pgha|---|No)\b|^---$`).MatchString(cells[3]) {
			continue
		}
		claims++
		feature, needsMark := strings.TrimSpace(cells[1]), true
		for name := range strings.SplitSeq(cells[4], ",") {
			if name = strings.Trim(name, " `"); !tests[name] {
				t.Errorf("%s: %q is not a test", feature, name)
			}
			needsMark = needsMark && !onKubernetes[name]
		}
		if needsMark && !regexp.MustCompile(`on hosts|rendered`).MatchString(cells[3]) {
			t.Errorf(`%s: none of its tests runs on Kubernetes; mark the row "on hosts" or "rendered"`, feature)
		}
	}
	if claims == 0 {
		t.Error("found no feature table")
	}
}

// kubernetesTests returns the names of the tests that have the build tag kube.
func kubernetesTests(t *testing.T) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for _, file := range files(t, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		if text := read(t, file); bytes.HasPrefix(text, []byte("//go:build kube\n")) {
			for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(text, -1) {
				names[string(m[1])] = true
			}
		}
	}
	return names
}
