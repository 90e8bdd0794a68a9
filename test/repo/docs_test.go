package repo

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestDocs_ListEveryRule(t *testing.T) {
	text := string(read(t, "docs/reference/rules.md"))
	for _, r := range election.Rules() {
		if !strings.Contains(text, "| `"+string(r.ID)+"` |") {
			t.Errorf("docs/reference/rules.md does not mention %s: run `make gen`", r.ID)
		}
	}
}

func TestDocs_MentionedRulesExist(t *testing.T) {
	known := make(map[string]bool)
	areas := make(map[string]bool)
	for _, r := range election.Rules() {
		known[string(r.ID)] = true
		area, _, _ := strings.Cut(string(r.ID), ".")
		areas[area] = area != "bootstrap" // also a configuration section
	}
	quoted := regexp.MustCompile("`([a-z]+)\\.([a-z]+(?:_[a-z]+)*)`")
	for _, path := range files(t, isMarkdown) {
		for _, m := range quoted.FindAllStringSubmatch(string(read(t, path)), -1) {
			id := m[1] + "." + m[2]
			if areas[m[1]] && !known[id] && m[2] != "go" && m[2] != "txtar" && id != "store.type" &&
				id != "store.zookeeper" { // values of the Helm chart
				t.Errorf("%s mentions the rule %s, which does not exist", path, id)
			}
		}
	}
}

func TestDocs_MentionedFilesAndTestsExist(t *testing.T) {
	tests, code := testNames(t), files(t, regexp.MustCompile(`\.(go|txtar)$`).MatchString)
	file, test := regexp.MustCompile("`([a-z0-9_/*]+\\.(?:go|txtar))`"), regexp.MustCompile("`(Test[A-Z]\\w*)`")
	function, identifiers := regexp.MustCompile("`([a-z]+[A-Z]\\w*)(?:\\(\\))?`"), map[string]bool{}
	for _, path := range append(code, files(t, regexp.MustCompile(`^deploy/`).MatchString)...) {
		for _, name := range regexp.MustCompile(`\w+`).FindAllString(string(read(t, path)), -1) {
			identifiers[name] = true
		}
	}
	for _, doc := range files(t, isMarkdown) {
		text := string(read(t, doc))
		for _, m := range file.FindAllStringSubmatch(text, -1) {
			named := regexp.MustCompile("(^|/)" + strings.ReplaceAll(regexp.QuoteMeta(m[1]), `\*`, `[^/]*`) + "$")
			if !slices.ContainsFunc(code, named.MatchString) {
				t.Errorf("%s mentions the file %s, which does not exist", doc, m[1])
			}
		}
		for _, m := range function.FindAllStringSubmatch(text, -1) {
			if !identifiers[m[1]] {
				t.Errorf("%s mentions %s, which does not exist", doc, m[1])
			}
		}
		for _, m := range test.FindAllStringSubmatch(text, -1) {
			if !tests[m[1]] {
				t.Errorf("%s mentions %s, which does not exist", doc, m[1])
			}
		}
	}
}

func TestDocs_LinkTargetsExist(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^):#]*)(?:#([\w-]+))?\)`)
	for _, doc := range files(t, isMarkdown) {
		for _, m := range link.FindAllStringSubmatch(string(read(t, doc)), -1) {
			to := doc
			if m[1] != "" {
				to = filepath.Join(filepath.Dir(doc), m[1])
			}
			if _, err := os.Stat(filepath.Join("../..", to)); err != nil {
				t.Errorf("%s links to %s: %v", doc, to, err)
				continue
			}
			if m[2] != "" && !slices.Contains(anchors(t, to), m[2]) {
				t.Errorf("%s links to %s#%s, which does not exist", doc, to, m[2])
			}
		}
	}
}

var (
	headingLine = regexp.MustCompile(`(?m)^#+ (.+)$`)
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// anchors returns the anchors of the headings of a page.
func anchors(t *testing.T, page string) (all []string) {
	t.Helper()
	for _, m := range headingLine.FindAllStringSubmatch(string(read(t, page)), -1) {
		all = append(all, anchor(m[1]))
	}
	return all
}

func anchor(heading string) string {
	return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}
