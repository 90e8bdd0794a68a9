package config

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestReference_MatchesSettings .

const referencePage = "../../docs/reference/configuration.md"

var generatedBlock = regexp.MustCompile(`(?s)<!-- begin generated: (.*?) -->\n.*?<!-- end generated -->`)

func clusterSettings() []setting { return bind("", &Dynamic{}).children() }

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
	blocks := settingTables(t)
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

// structFields returns the fields of the structs in the files of the schema, by the name of the struct.
func structFields(t *testing.T) map[string][]*ast.Field {
	t.Helper()
	all := map[string][]*ast.Field{}
	for _, name := range []string{"config.go", "settings.go"} {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			if spec, ok := n.(*ast.TypeSpec); ok {
				if s, ok := spec.Type.(*ast.StructType); ok {
					all[spec.Name.Name] = s.Fields.List
				}
			}
		}
	}
	return all
}

// referenceRow is a row of a table on the reference page: the settings that one comment describes.
type referenceRow struct {
	settings          []setting
	meaning, fallback string
}

// A comment begins with the names of the fields that it describes, and may end in a derived default.
var (
	fieldComment = regexp.MustCompile(`^(\w+(?:(?:, | and )[A-Z]\w*)*) (?:is |are )?(.*?)(?: Default: (.*)\.)?$`)
	rowReference = regexp.MustCompile(` \(C-\d+\)`)
)

// describedElsewhere reports whether a section has tables of its own.
func describedElsewhere(s setting) bool {
	inMember := structOf(s) == reflect.TypeFor[Config]() || structOf(s) == reflect.TypeFor[Pgha]()
	return inMember && s.children() != nil
}

// referenceRows pairs settings with the comments of their fields.
func referenceRows(t *testing.T, fields map[string][]*ast.Field, settings []setting) (rows []referenceRow) {
	t.Helper()
	var expected []string // the further fields that the last comment has named
	for _, s := range slices.DeleteFunc(settings, describedElsewhere) {
		siblings := fields[structOf(s).Name()]
		f := siblings[slices.IndexFunc(siblings, func(f *ast.Field) bool {
			return f.Tag != nil && f.Tag.Value == "`"+string(s.tag)+"`"
		})]
		if len(expected) > 0 && expected[0] == f.Names[0].Name {
			rows[len(rows)-1].settings = append(rows[len(rows)-1].settings, s)
			expected = expected[1:]
			continue
		}
		paragraph, _, _ := strings.Cut(f.Doc.Text(), "\n\n")
		m := fieldComment.FindStringSubmatch(strings.Join(strings.Fields(paragraph), " "))
		if m == nil || !strings.HasPrefix(m[1], f.Names[0].Name) {
			t.Errorf("%s needs a comment that begins with %s", s.path, f.Names[0].Name)
			continue
		}
		expected = regexp.MustCompile(`, | and `).Split(m[1], -1)[1:]
		meaning := rowReference.ReplaceAllString(m[2], "")
		first := len(meaning) - len(strings.TrimPrefix(meaning, "["))
		meaning = strings.ToUpper(meaning[:first+1]) + meaning[first+1:]
		rows = append(rows, referenceRow{[]setting{s}, meaning, m[3]})
	}
	return rows
}

// structOf returns the struct that has the field of a setting.
func structOf(s setting) reflect.Type {
	if t := s.parent.field.Type(); t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return s.parent.field.Type()
}

// settingTables returns the tables in Markdown: one per struct of member settings, and one per topic of cluster
// settings.
func settingTables(t *testing.T) map[string]string {
	t.Helper()
	groups, topic := map[string][]setting{}, ""
	for _, s := range clusterSettings() {
		topic = cmp.Or(s.tag.Get("topic"), topic)
		groups[topic] = append(groups[topic], s)
	}
	// The description of these sections names their keys, or refers to libpq and to PostgreSQL's programs.
	inParent := strings.Fields("Credentials ZooKeeperAuth BinName Authentication User Callbacks NotifyTarget")
	for _, s := range bind("", &Config{}).all() {
		if name := structOf(s).Name(); !slices.Contains(inParent, name) {
			groups[name] = append(groups[name], s)
		}
	}
	fields, tables := structFields(t), map[string]string{}
	for name, settings := range groups {
		tables[name] = "| Setting | Type | Default | Meaning |\n|---|---|---|---|\n"
		for _, row := range referenceRows(t, fields, settings) {
			tables[name] += row.markdown()
		}
	}
	return tables
}

func (r referenceRow) markdown() string {
	var names, types, defaults []string
	meaning := r.meaning
	for _, s := range r.settings {
		name := codeList([]string{s.key})
		if aliases := s.list("alias"); len(aliases) > 0 {
			name += " (" + codeList(aliases) + ")"
		}
		names, types, defaults = append(names, name), append(types, referenceType(s)), append(defaults, referenceDefault(s))
		for _, variable := range s.variables() {
			if strings.HasPrefix(variable, prefixPgha) && !strings.HasSuffix(variable, "_") {
				meaning += " `" + variable + "`"
			}
		}
	}
	cell := func(items []string, separator string) string {
		if len(slices.Compact(slices.Clone(items))) == 1 {
			return items[0]
		}
		return strings.Join(items, separator)
	}
	return fmt.Sprintf("| %s | %s | %s | %s |\n",
		cell(names, ", "), cell(types, "; "), cmp.Or(r.fallback, cell(defaults, ", ")), meaning)
}

func referenceType(s setting) string {
	if names := s.choices(); names != nil {
		return codeList(names)
	}
	short := map[string]string{
		"bool": "boolean", "int": "integer", "number": "integer", "duration": "duration", "size": "size",
		"seconds": "seconds", "bytes": "bytes", "prewarm": "boolean or duration", "port": "port",
		"version": "major version", "path": "absolute path", "hostPort": "host:port", "address": "host:port",
		"endpoint": "host:port", "vip": "IP address", "dnsName": "host name", "backup": "mapping, directory or URL",
		"map": "mapping",
	}[s.typeName()]
	switch kind := s.field.Kind(); {
	case kind == reflect.Slice && short == "host:port":
		return "list of " + short
	case short != "" && s.typeName() != "port":
		return short + s.rangeText()
	case short != "":
		return short
	case kind == reflect.Slice:
		return "list"
	case kind == reflect.String, s.field.Type() == reflect.TypeFor[Secret]():
		return "text"
	}
	return "mapping"
}

func referenceDefault(s setting) string {
	fallback := s.fallback
	switch {
	case s.has(flagRequired):
		return "required"
	case fallback == "" && s.typeName() == "bool":
		fallback = "false"
	case fallback == "":
		return "none"
	case s.choices() != nil, s.field.Kind() == reflect.String:
		return "`" + fallback + "`"
	}
	if initial := initialDynamic()[s.path]; initial != nil && textOf(initial) != fallback {
		fallback += "; " + textOf(initial) + " in clusters that pgha creates"
	}
	return fallback
}

// restartList returns the member settings that wait for a restart, as a Markdown list with one item per section.
func restartList() string {
	keys := map[string][]string{}
	for _, s := range bind("", &Config{}).all() {
		if s.tag.Get("reload") == "restart" {
			keys[s.section()] = append(keys[s.section()], s.key)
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

// Every member setting is named on the reference page, including those of sections without a table.
func TestReference_DescribesEveryMemberSetting(t *testing.T) {
	page := readReference(t)
	for _, s := range bind("", &Config{}).all() {
		// The page refers to libpq and to PostgreSQL's programs for these keys.
		if strings.HasPrefix(s.section(), "postgresql.authentication.") || s.section() == "postgresql.bin_name" {
			continue
		}
		if !regexp.MustCompile("[`.]" + s.key + "[`.]").MatchString(page) {
			t.Errorf("%s does not describe %s", referencePage, s.path)
		}
	}
}
