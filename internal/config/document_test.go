package config

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Users who migrate from Patroni find all ignored settings on one page.
func TestDocs_DifferencesListIgnoredSettings(t *testing.T) {
	b, err := os.ReadFile("../../docs/reference/patroni-compatibility.md")
	if err != nil {
		t.Fatal(err)
	}
	text := string(b)
	without := slices.Clone(storeSections)
	for key, why := range ignoredKeys() {
		if why != whyDynamic { // these apply in /config
			without = append(without, key)
		}
	}
	for _, key := range append(without, "citus") {
		if key != "etcd3" && !strings.Contains(text, "`"+key+"`") {
			t.Errorf("the differences from Patroni do not mention that %s is ignored or refused", key)
		}
	}
}

// The reference names every key that a member's file accepts without effect, and
// describes only ignored keys as having no effect.
func TestDocs_ReferenceListsEverySetting(t *testing.T) {
	text := readReference(t)
	named := func(key string) bool {
		return regexp.MustCompile(`\b` + regexp.QuoteMeta(key) + `\b`).MatchString(text)
	}
	missing := map[string]bool{}
	for path := range ignoredKeys() {
		key := path[strings.LastIndexByte(path, '.')+1:]
		if !named(key) {
			missing[path] = true
		}
	}
	for key := range missing {
		t.Errorf("docs/reference/configuration.md does not name %s", key)
	}
	for line := range strings.SplitSeq(text, "\n") {
		cells := strings.Split(line, "|")
		if len(cells) < 4 || !strings.Contains(cells[2], "no effect") || strings.Contains(cells[1], ".postgresql") {
			continue
		}
		section := ""
		for _, m := range regexp.MustCompile("`([a-z_.]+)`").FindAllStringSubmatch(cells[1], -1) {
			key := m[1]
			if i := strings.LastIndexByte(key, '.'); i >= 0 {
				section = key[:i]
			} else {
				key = join(section, key)
			}
			known := ignoredKeys()[key] != "" || slices.Contains([]string{"use_unix_socket", "use_unix_socket_repl"}, key)
			if !known {
				t.Errorf("docs/reference/configuration.md describes %s as having no effect, but it has one", key)
			}
		}
	}
	if p := pgoptions.BaseBackup(); !strings.Contains(text, "`"+p.Name+"`") {
		t.Errorf("docs/reference/configuration.md does not mention the options of %s", p.Name)
	}
}
