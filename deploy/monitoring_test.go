package deploy_test

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

type alertRule struct {
	Alert, Expr         string
	Labels, Annotations map[string]string
}

func alertRules(t *testing.T) (rules []alertRule) {
	t.Helper()
	var file struct{ Groups []struct{ Rules []alertRule } }
	readYAML(t, "prometheus/alerts.yml", &file)
	for _, group := range file.Groups {
		rules = append(rules, group.Rules...)
	}
	if len(rules) == 0 {
		t.Fatal("found no rules")
	}
	return rules
}

func TestAlerts_HaveRunbookAndTest(t *testing.T) {
	runbooks := readFile(t, "../docs/how-to/alerts.md")
	cases := readFile(t, "prometheus/alerts_test.yml") + readFile(t, "prometheus/alerts_hourly_test.yml")
	alerts := 0
	for _, r := range alertRules(t) {
		if r.Alert == "" {
			continue
		}
		alerts++
		if !strings.Contains(runbooks, "\n### "+r.Alert+"\n\n**"+r.Labels["severity"]+":**") {
			t.Errorf("%s has no section with its severity in docs/how-to/alerts.md", r.Alert)
		}
		if url := r.Annotations["runbook_url"]; !strings.HasSuffix(url, "/docs/how-to/alerts.md#"+strings.ToLower(r.Alert)) {
			t.Errorf("%s: runbook_url = %q", r.Alert, url)
		}
		if !strings.Contains(cases, `alertname="`+r.Alert+`"`) {
			t.Errorf("%s has no promtool test", r.Alert)
		}
	}
	if n := strings.Count(runbooks, "\n### "); n != alerts {
		t.Errorf("there are %d runbooks for %d alerts", n, alerts)
	}
}

// A misspelled code would silence an alert, or make two alerts fire for one problem.
func TestAlerts_NameExistingProblems(t *testing.T) {
	reference := readFile(t, "../docs/reference/problems.md") // generated from the codes of the core and the features
	queries := readFile(t, "prometheus/alerts.yml") + readFile(t, "grafana/dashboards.go")
	for _, m := range regexp.MustCompile(`code[!=~]+"([^"]+)"`).FindAllStringSubmatch(queries, -1) {
		for code := range strings.SplitSeq(m[1], "|") {
			if !strings.Contains(reference, "\n## "+code+"\n") {
				t.Errorf("the problem %s does not exist", code)
			}
		}
	}
}

// The chart restricts a rule to its release by extending the job matcher.
func TestAlerts_EverySelectorNamesItsJob(t *testing.T) {
	selector := regexp.MustCompile(`\b(up|(?:scope:|name:)?(?:pg|pgha|patroni)_[\w:]+)\b(\{\s*job="pgha)?`)
	for _, r := range alertRules(t) {
		for _, m := range selector.FindAllStringSubmatch(r.Expr, -1) {
			if m[2] == "" {
				t.Errorf("%s: %s has no job matcher", r.Alert, m[1])
			}
		}
	}
}

// Helm reads no file outside the chart.
func TestChart_HasCurrentRulesAndDashboards(t *testing.T) {
	sources, _ := filepath.Glob("grafana/dashboards/*.json")
	sources = append(sources, "prometheus/alerts.yml")
	if copies, _ := filepath.Glob("helm/pgha/monitoring/*"); len(copies) != len(sources) {
		t.Errorf("the chart has %q, want copies of %q", copies, sources)
	}
	for _, source := range sources {
		if readFile(t, source) != readFile(t, "helm/pgha/monitoring/"+filepath.Base(source)) {
			t.Errorf("the chart's copy of %s is out of date: run make gen", source)
		}
	}
}
