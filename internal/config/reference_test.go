package config

import (
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestReference_MatchesSettings .

const referencePage = "../../docs/reference/configuration.md"

var generatedBlock = regexp.MustCompile(`(?s)<!-- begin generated: (.*?) -->\n.*?<!-- end generated -->`)

func readReference(t *testing.T) string {
	t.Helper()
	b, err := os.ReadFile(referencePage)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// The generated blocks of the reference page are up to date. With PGHA_WRITE_REFERENCE, the test rewrites them.
func TestReference_MatchesSettings(t *testing.T) {
	blocks := settingTables()
	blocks["restart"] = restartList()
	old := readReference(t)
	page := generatedBlock.ReplaceAllStringFunc(old, func(block string) string {
		name := generatedBlock.FindStringSubmatch(block)[1]
		text, ok := blocks[name]
		if !ok {
			t.Errorf("%s: the block %q is unknown or repeated", referencePage, name)
		}
		delete(blocks, name)
		return "<!-- begin generated: " + name + " -->\n\n" + text + "\n<!-- end generated -->"
	})
	for name := range blocks {
		t.Errorf("%s has no block for the topic %q", referencePage, name)
	}
	switch {
	case page == old:
	case os.Getenv("PGHA_WRITE_REFERENCE") == "":
		t.Errorf("%s is out of date: run go generate ./internal/config", referencePage)
	default:
		if err := os.WriteFile(referencePage, []byte(page), 0o644); err != nil {
			t.Error(err)
		}
	}
}

// settingTables returns the tables of cluster settings in Markdown, by topic.
func settingTables() map[string]string {
	tables := map[string]string{}
	defaults := new(dynamicReader).settings()
	for _, s := range clusterSettings(&defaults) {
		if s.value == nil {
			continue
		}
		if tables[s.topic] == "" {
			tables[s.topic] = "| Setting | Type | Default | Meaning |\n|---|---|---|---|\n"
		}
		name := codeList([]string{s.key})
		if len(s.aliases) > 0 {
			name += " (" + codeList(s.aliases) + ")"
		}
		fallback := s.value.format()
		switch {
		case fallback == "":
			fallback = "none"
		case s.initial != nil && textOf(s.initial) != fallback:
			fallback += "; " + textOf(s.initial) + " in clusters that pgha creates"
		case strings.Contains(s.value.accepts(), "`"+fallback+"`"):
			fallback = "`" + fallback + "`"
		}
		tables[s.topic] += fmt.Sprintf("| %s | %s | %s | %s |\n", name, s.value.accepts(), fallback, s.doc)
	}
	return tables
}

// restartList returns the member settings that wait for a restart, as a Markdown list with one item per section.
func restartList() string {
	keys := map[string][]string{}
	for _, unit := range reloadUnits("", addressable(&Config{})) {
		if unit.reload == reloadRestart {
			dot := strings.LastIndexByte(unit.path, '.')
			section := unit.path[:max(dot, 0)]
			keys[section] = append(keys[section], unit.path[dot+1:])
		}
	}
	var b strings.Builder
	for _, section := range sortedKeys(keys) {
		where := "At the top level"
		if section != "" {
			where = "Under `" + section + "`"
		}
		fmt.Fprintf(&b, "- %s: %s\n", where, codeList(keys[section]))
	}
	return b.String()
}

func codeList(names []string) string { return "`" + strings.Join(names, "`, `") + "`" }

// Every member setting is named in the hand-written part of the reference page that describes its section.
func TestReference_DescribesEveryMemberSetting(t *testing.T) {
	page := generatedBlock.ReplaceAllString(readReference(t), "")
	// parts holds the text below each heading, by the heading and by each name in backquotes within it.
	parts := map[string]string{}
	for _, part := range regexp.MustCompile(`\n###? `).Split(page, -1) {
		heading, _, _ := strings.Cut(part, "\n")
		for name := range strings.SplitSeq(heading, "`") {
			parts[name] += part
		}
	}
	parts[""] = page
	parts["postgresql"] += parts["PostgreSQL options"] + parts["Ignored and refused settings"]

	perRole := regexp.MustCompile(`_(primary|replica|standby_leader)$`)
	walkKeys("", reflect.TypeFor[Config](), func(section, key string) {
		// The page refers to libpq and to PostgreSQL's programs for these keys.
		if strings.HasPrefix(section, "postgresql.authentication.") || section == "postgresql.bin_name" {
			return
		}
		if parts[join(section, key)] != "" { // a section with its own heading
			return
		}
		heading := section
		for parts[heading] == "" {
			heading = heading[:max(strings.LastIndexByte(heading, '.'), 0)]
		}
		if section == "ctl.authentication" {
			heading = "restapi"
		}
		named := regexp.MustCompile("[`.]" + perRole.ReplaceAllString(key, "") + "[`.]")
		if !named.MatchString(parts[heading]) {
			t.Errorf("%s does not describe %s under the heading %q", referencePage, join(section, key), heading)
		}
	})
}
