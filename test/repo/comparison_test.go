package repo

import (
	"regexp"
	"strings"
	"testing"
)

func TestComparison_EveryYesNamesATest(t *testing.T) {
	tests, claims := testNames(t), 0
	for line := range strings.Lines(string(read(t, "docs/comparison.md"))) {
		cells := strings.Split(line, "|")
		if len(cells) != 6 || regexp.MustCompile(`^ *(pgha|---|No)\b|^---$`).MatchString(cells[3]) {
			continue
		}
		claims++
		for name := range strings.SplitSeq(cells[4], ",") {
			if name = strings.Trim(name, " `"); !tests[name] {
				t.Errorf("%s: %q is not a test", strings.TrimSpace(cells[1]), name)
			}
		}
	}
	if claims == 0 {
		t.Error("found no feature table")
	}
}
