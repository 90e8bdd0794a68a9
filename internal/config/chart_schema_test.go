package config

import (
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestChartSchema_MatchesSettings .

const chartSchemaFile = "../../deploy/helm/pgha/templates/_settings_schema.tpl"

func clusterSettings() []setting { return bind("", &Dynamic{}).children() }

// chartRule is the part of a setting's schema that a template can check.
type chartRule struct {
	// pattern matches the JSON form of the value. It is empty if the chart cannot check the setting.
	pattern string
	remedy  string
	// least and most limit a number without a unit, unless they are equal.
	least, most float64
	fractions   bool
}

func chartRuleOf(s setting) chartRule {
	const (
		number = `[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?`
		flag   = `true|false|on|off|yes|no|1|0`
		period = `\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+`
	)
	rule := chartRule{remedy: s.want()}
	var text string
	switch name := s.typeName(); {
	case s.choices() != nil:
		text = strings.Join(s.list("values"), "|")
	case name == "bool":
		text = flag
	case name == "number", name == "bytes", name == "seconds":
		text = number
	case name == "version":
		text = `\d+`
	case name == "duration":
		text, rule.fractions = period, true
	case name == "prewarm":
		text, rule.fractions = flag+"|"+period, true
	case s.key == "postgresql":
		return chartRule{pattern: `^[{]`, remedy: "expected a mapping"}
	default:
		return chartRule{}
	}
	rule.pattern = `(?i)^"? *(` + text + `) *"?$`
	if s.rangeText() != "" {
		one, _ := s.valueType().parse("1")
		rule.least, rule.most = s.nearest(math.Inf(-1))/one, s.nearest(math.Inf(1))/one
	}
	return rule
}

// With PGHA_WRITE_REFERENCE, the test rewrites the file.
func TestChartSchema_MatchesSettings(t *testing.T) {
	var b strings.Builder
	b.WriteString("{{/* Code generated from internal/config/settings.go by `make gen`. DO NOT EDIT. */}}\n" +
		"{{- define \"pgha.settingsSchema\" -}}\n")
	for _, s := range clusterSettings() {
		rule := chartRuleOf(s)
		if rule.pattern == "" {
			continue
		}
		for _, name := range s.names() {
			fmt.Fprintf(&b, "%s:\n  pattern: '%s'\n  remedy: %s\n", name, rule.pattern, rule.remedy)
			if rule.least != rule.most {
				fmt.Fprintf(&b, "  least: %s\n  most: %.0f\n  fractions: %t\n", textOf(rule.least), rule.most, rule.fractions)
			}
		}
	}
	fmt.Fprintf(&b, "{{- end }}\n\n{{- define \"pgha.documentStoreTTL\" -}}\nleast: %d\nremedy: %s\n{{- end }}\n",
		seconds(DocumentStoreMinTTL), CheckDocumentStoreTTL(map[string]any{"ttl": 0}))
	all := strings.Fields(gucNames)
	managed := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !ownedRecovery(name) })
	fmt.Fprintf(&b, "\n{{- define \"pgha.parameterNames\" -}}\nmanaged: %s\nall: %s\n{{- end }}\n",
		strings.Join(slices.Concat(derivedGUCs(), forbiddenGUCs(), managed), " "), strings.Join(all, " "))
	if os.Getenv("PGHA_WRITE_REFERENCE") != "" {
		if err := os.WriteFile(chartSchemaFile, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, _ := os.ReadFile(chartSchemaFile); string(got) != b.String() {
		t.Errorf("%s is out of date: run go generate ./internal/config", chartSchemaFile)
	}
}

// accepts does what the template pgha.checkSettings does.
func (r chartRule) accepts(sample string) bool {
	n, err := strconv.ParseFloat(strings.Trim(sample, `" `), 64)
	inRange := n >= r.least && n <= r.most && (r.fractions || n == math.Floor(n))
	return regexp.MustCompile(r.pattern).MatchString(sample) && (err != nil || r.least == r.most || inRange)
}

// The chart refuses exactly the values that the agents report as invalid. It does not check the range of a time with a
// unit.
func TestChartSchema_AgreesWithTheParser(t *testing.T) {
	samples := strings.Split(`30|0|-1|1.5|0.1|100|9999|"30"|" 30 "|"30s"|"-5s"|"1 min"|"1m30s"|"700ms"|"1MB"|"abc"|""|`+
		`true|false|"on"|"Off"|"yes"|"quorum"|"Time"|[]|[1]|{"use_slots":true}`, "|")
	for _, s := range clusterSettings() {
		rule := chartRuleOf(s)
		if rule.pattern == "" {
			if s.valueType().parse != nil {
				t.Errorf("%s: chartRuleOf lacks the type %s", s.key, s.typeName())
			}
			continue
		}
		for _, sample := range samples {
			doc := fmt.Sprintf(`{%q:%s}`, s.key, sample)
			if section, key, nested := strings.Cut(s.key, "."); nested {
				doc = fmt.Sprintf(`{%q:{%q:%s}}`, section, key, sample)
			}
			_, found, err := ParseDynamic([]byte(doc))
			if rejected, ok := errors.AsType[Problems](err); ok {
				found = rejected
			}
			found = slices.DeleteFunc(found, func(p Problem) bool { return p.Kind != Invalid })
			if rule.accepts(sample) != (len(found) == 0) || len(found) > 0 && found[0].Want != rule.remedy {
				t.Errorf("%s: the chart accepts it: %t; the agents report %v", doc, rule.accepts(sample), found)
			}
		}
	}
}

// The chart's own values for settings have the choices of the schema.
func TestChartSchema_ValuesHaveTheSameChoices(t *testing.T) {
	text, err := os.ReadFile("../../deploy/helm/pgha/values.schema.json")
	if err != nil {
		t.Fatal(err)
	}
	values, err := parseYAML("values.schema.json", text)
	if err != nil {
		t.Fatal(err)
	}
	rows := append(bind("", &Config{}).all(), bind("", &Dynamic{}).all()...)
	for path, enum := range map[string]string{
		"pgha.ui":                    "properties.ui.enum",
		"pgha.backup.from":           "definitions.backup.properties.from.enum",
		"pgha.backup.logical.format": "definitions.backup.properties.logical.properties.format.enum",
	} {
		s := rows[slices.IndexFunc(rows, func(s setting) bool { return s.path == path })]
		allowed := texts(values.lookup(enum))
		if slices.ContainsFunc(allowed, func(v string) bool { return !s.set(v) }) ||
			slices.ContainsFunc(s.choices(), func(v string) bool { return !slices.Contains(allowed, v) }) {
			t.Errorf("%s: the chart allows %q, but the agents %q", path, allowed, s.choices())
		}
	}
}
