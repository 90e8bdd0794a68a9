package config

import (
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The compiler does not check struct tags, so this test does.
func TestSchema_TagsAreValid(t *testing.T) {
	tags := strings.Fields("yaml alias type values default range example flags env reload topic reader json")
	flags := []string{flagLenient, flagStrict, flagClamp, flagEditable, flagRequired, flagHidden, flagAliasesFirst}
	collections := strings.Fields("gucs lines textOrList map backup")
	for _, s := range append(bind("", &Config{}).all(), bind("", &Dynamic{}).all()...) {
		pairs := regexp.MustCompile(`(\w+):"[^"]*" ?`)
		for _, m := range pairs.FindAllStringSubmatch(string(s.tag), -1) {
			if !slices.Contains(tags, m[1]) || pairs.ReplaceAllString(string(s.tag), "") != "" {
				t.Errorf("%s has an unknown or malformed tag: %s", s.path, s.tag)
			}
		}
		if slices.ContainsFunc(s.list("flags"), func(flag string) bool { return !slices.Contains(flags, flag) }) {
			t.Errorf("%s has an unknown flag: %s", s.path, s.tag)
		}
		if name := s.tag.Get("type"); name != "" && s.valueType().accepts == "" && !slices.Contains(collections, name) {
			t.Errorf("%s has the unknown type %s", s.path, name)
		}
		if s.valueType().valid != nil && s.section() == backupPath {
			t.Errorf("%s: nothing checks text types below %s: check it in backupParser", s.path, backupPath)
		}
		if s.tag.Get("range") != "" && (s.valueType().parse == nil || s.least == "") {
			t.Errorf("%s: a range needs a numeric type and a minimum", s.path)
			continue
		}
		for _, limit := range []string{s.least, s.most} {
			if limit == "" {
				continue
			}
			if _, ok := s.valueType().parse(limit); !ok {
				t.Errorf("%s has the invalid limit %q", s.path, limit)
			}
		}
		if s.fallback != "" && (s.field.Kind() == reflect.Pointer || !s.valid(s.fallback) || !s.set(s.fallback)) {
			t.Errorf("%s has an invalid default, or is a pointer, which cannot have one", s.path)
		}
	}
}

func TestSchema_ClusterSettingsAreComplete(t *testing.T) {
	for _, s := range clusterSettings() {
		if s.has(flagEditable) && s.valueType().parse == nil && s.choices() == nil {
			t.Errorf("%s is editable, but is not a number or a choice", s.key)
		}
		if strings.Contains(strings.TrimPrefix(s.key, pghaSection+"."), ".") {
			t.Errorf("%s must be at the top level or directly below pgha", s.key)
		}
	}
	paths := slices.Sorted(slices.Values(settingPaths()))
	for i := 1; i < len(paths); i++ {
		if paths[i] == paths[i-1] {
			t.Errorf("%s has two fields", paths[i])
		}
	}
	// A field without a key would always be zero.
	derived := []string{"StandbyUnclear", "WrittenMode", "WrittenFailsafe", "Raw"}
	for _, typ := range []reflect.Type{reflect.TypeFor[Dynamic](), reflect.TypeFor[Maintenance](), reflect.TypeFor[Clients]()} {
		for f := range typ.Fields() {
			if f.Tag.Get("yaml") == "" && !slices.Contains(derived, f.Name) {
				t.Errorf("%s.%s needs the tag yaml", typ.Name(), f.Name)
			}
		}
	}
}

func TestLoad_ClusterSettingsInFileAreIgnored(t *testing.T) {
	for _, key := range pghaKeys() {
		if key == keyDeclared || key == keyBackup { // a member setting too, and an error
			continue
		}
		c := localWith(t, "pgha: {"+key+": 1}\n")
		if want := "pgha." + key + ": " + whyDynamic; !slices.Contains(c.Ignored, want) {
			t.Errorf("got %q, want %q", c.Ignored, want)
		}
	}
}

// The web UI displays these values as the defaults, so writing them to /config must change nothing.
func TestEditable_ValuesParseBack(t *testing.T) {
	want, _ := parseOK(t, `{"ttl":30,"synchronous_mode":"quorum","pgha":{"failover_method":"time"}}`)
	own := map[string]any{}
	doc := map[string]any{pghaSection: own}
	for path, value := range want.Editable() {
		if key, ok := strings.CutPrefix(path, pghaSection+"."); ok {
			own[key] = value
		} else {
			doc[path] = value
		}
	}
	text, err := encodeJSON(doc)
	if err != nil {
		t.Fatal(err)
	}
	got, warnings := parseOK(t, string(text))
	if got.Raw = want.Raw; len(warnings) > 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %+v, %v; want %+v", text, got, warnings, want)
	}
}
