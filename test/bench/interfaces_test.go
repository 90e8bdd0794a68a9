package main

import (
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

// submatches returns the groups of each match in a file of the repository, joined with spaces.
func submatches(t *testing.T, name, pattern string) (found []string) {
	t.Helper()
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(read(t, "../..", name), -1) {
		found = append(found, strings.Join(match[1:], " "))
	}
	return found
}

// productInterfaces returns the commands in the generated reference, and the routes in the sources.
func productInterfaces(t *testing.T) (all []string) {
	t.Helper()
	commands := submatches(t, "docs/reference/pghactl.md", `(?m)^## (pghactl .*)`)
	for _, name := range commands {
		if !slices.ContainsFunc(commands, func(other string) bool { return strings.HasPrefix(other, name+" ") }) {
			all = append(all, name)
		}
	}
	for _, route := range submatches(t, "internal/feature/ui/ui.go", `\{(get|post), "(/[^"]+)"`) {
		method, path, _ := strings.Cut(route, " ")
		all = append(all, strings.ToUpper(method)+" /ui"+strings.TrimSuffix(path, "{$}"))
	}
	err := fs.WalkDir(os.DirFS("../.."), "internal", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return err
		}
		all = append(all, submatches(t, name, `Path += "(/pgha/[^"]+)"`)...)
		if strings.HasPrefix(name, "internal/restapi/") {
			all = append(all, submatches(t, name, `"([A-Z]+ /[^"]+)":`)...)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestCalls_CoverTheProduct(t *testing.T) {
	excluded := slices.Concat(slices.Collect(maps.Values(untimed()))...)
	var covered []string
	for _, c := range calls() {
		covered = append(covered, c.line)
	}
	covered = append(covered, excluded...)
	patternOf := func(name string) *regexp.Regexp {
		pattern := regexp.MustCompile(`\\\{\w+\\\}`).ReplaceAllString(regexp.QuoteMeta(name), `[^/]+`)
		return regexp.MustCompile(`(^| )` + pattern + `($|[ ?])`)
	}
	for _, name := range productInterfaces(t) {
		_, path, _ := strings.Cut(name, " ")
		if !slices.ContainsFunc(covered, patternOf(name).MatchString) && !slices.Contains(excluded, path) {
			t.Errorf("%s is neither in calls nor in untimed", name)
		}
	}
	product := strings.Join(productInterfaces(t), "\n")
	for _, name := range excluded {
		if !strings.Contains(product, name) {
			t.Errorf("%s is in untimed, but not in the product", name)
		}
	}
}

func TestSurvey_PublishesNotableRowsAndIdleCost(t *testing.T) {
	const ms = time.Millisecond
	s := &survey{
		o: options{factor: 10, members: 5},
		cells: map[cellKey]timing{
			{"pghactl list", pgha, small}:       {median: 20 * ms},
			{"pghactl list", patroni, hostDown}: {median: 2600 * ms},
			{"pghactl doctor", pgha, large}:     {median: 900 * ms},
			{"pghactl why", pgha, hostDown}:     {median: 2 * ms, failed: true},
			{"GET /pgha/why", pgha, small}:      {median: ms},
		},
		idle: []hostCost{{"pgha, leader", map[string]cluster.Usage{
			agentGroup: {CPU: 100 * ms, PSS: 1 << 20}, etcdGroup: {CPU: 20 * ms, PSS: 2 << 20},
			proxyGroup: {CPU: 3 * ms, PSS: 4 << 20},
		}}},
	}
	root := copyDocuments(t)
	if err := s.publish(root); err != nil {
		t.Fatal(err)
	}
	page := read(t, root, "docs/performance.md")
	for _, want := range []string{
		"| `list` | 20 | - | - | - | - | 2600 |", "| `doctor` | - | - | 900 |", "| 2.0 (error) |", "| 120 ms, 3 MiB |",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	const quick = "| `GET /pgha/why` | 1.0 |"
	if strings.Contains(page, quick) || !strings.Contains(read(t, root, benchreport.ResultsPage), quick) {
		t.Errorf("%q must be only among the full results", quick)
	}
}
