package repo

import (
	"go/ast"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// installedDocs is the directory in which the packages and the image install docs/.
const installedDocs = "/usr/share/doc/pgha/"

// reference matches a page of the manual, with the quoted heading before it or the anchor after it.
var reference = regexp.MustCompile(`(?:"([^"\\\n]+)\\?" in )?(` + installedDocs + `)?\b(docs/[\w/-]+\.md)(?:#([\w-]+))?`)

// Comments, charts, alerts and scripts name pages too.
func TestDocs_ReferencesInFilesExist(t *testing.T) {
	shipped := regexp.MustCompile(`^(cmd|deploy|internal)/.*\.(go|c|ya?ml|tpl|txt|cfg|lua|sh|service|1)$|^deploy/docker/`)
	for _, path := range files(t, shipped.MatchString) {
		if text := string(read(t, path)); strings.Contains(text, "docs/") {
			checkReferences(t, path, text)
		}
	}
}

// A host has no clone of the repository, so a message must name the installed page. The output of pghactl convert is for
// the chart, which is installed from a clone, and the generators name the files that they write.
func TestDocs_MessagesLeadToInstalledPages(t *testing.T) {
	inClone := regexp.MustCompile(`^cmd/pgha-operator/|/(convert|clidoc|genrules)/`)
	found := 0
	for _, path := range files(t, isShipped) {
		if !strings.Contains(string(read(t, path)), "docs/") {
			continue
		}
		set, f := parse(t, path)
		ast.Inspect(f, func(n ast.Node) bool {
			text, ok := constantText(n)
			if !ok {
				return true
			}
			where := set.Position(n.Pos()).String()
			checkReferences(t, where, text)
			for _, m := range reference.FindAllStringSubmatch(text, -1) {
				found++
				if m[2] == "" && !inClone.MatchString(path) {
					t.Errorf("%s: write %s, which exists on a host", where, installedDocs+m[3])
				}
			}
			return false
		})
	}
	if found == 0 {
		t.Error("no message names a page: the pattern is out of date")
	}
}

// TestPackage_RPMInstallsAndPassesLint checks the result.
func TestDocs_ArePackaged(t *testing.T) {
	for path, want := range map[string]string{
		"tools/dist.sh":                   `cp -r docs "$1"`,
		"deploy/package/nfpm.yaml":        "{src: docs, dst: " + installedDocs + "docs, type: tree}",
		"deploy/docker/Dockerfile":        "COPY docs " + installedDocs + "docs",
		"docs/getting-started/install.md": "cp -r docs " + installedDocs,
	} {
		if !strings.Contains(string(read(t, path)), want) {
			t.Errorf("%s does not install the manual: it lacks %q", path, want)
		}
	}
}

// checkReferences reports the pages, headings and anchors in text that do not exist.
func checkReferences(t *testing.T, where, text string) {
	t.Helper()
	for _, m := range reference.FindAllStringSubmatch(text, -1) {
		heading, page, fragment := m[1], m[3], m[4]
		if _, err := os.Stat(filepath.Join("../..", page)); err != nil {
			t.Errorf("%s names %s, which does not exist", where, page)
			continue
		}
		if strings.Contains(string(read(t, page)), "\n**"+heading+".**") {
			heading = "" // a paragraph with a bold title
		}
		for _, want := range []string{anchor(heading), fragment} {
			if want != "" && !slices.Contains(anchors(t, page), want) {
				t.Errorf("%s names %s#%s, which does not exist", where, page, want)
			}
		}
	}
}

// constantText returns the value of a string literal, or of a concatenation of literals.
func constantText(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(n.Value)
		return text, err == nil
	case *ast.BinaryExpr:
		left, leftOK := constantText(n.X)
		right, rightOK := constantText(n.Y)
		return left + right, n.Op == token.ADD && leftOK && rightOK
	}
	return "", false
}
