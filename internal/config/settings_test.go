package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestClusterSettings_RowsAreComplete(t *testing.T) {
	for _, s := range clusterSettings(&Dynamic{}) {
		if s.value != nil && (s.doc == "" || s.topic == "") {
			t.Errorf("%s needs a description and a topic", s.key)
		}
		if s.editable && (s.value == nil || s.value.format() == "") {
			t.Errorf("%s is editable, but is not a single value", s.key)
		}
		if strings.Contains(strings.TrimPrefix(s.key, pghaSection+"."), ".") {
			t.Errorf("%s must be at the top level or directly below pgha", s.key)
		}
	}
	paths := slices.Sorted(slices.Values(settingPaths()))
	for i := 1; i < len(paths); i++ {
		if paths[i] == paths[i-1] {
			t.Errorf("%s has two rows", paths[i])
		}
	}
}

// A field without a row would always be zero, and two rows for one field would overwrite each other.
func TestClusterSettings_EveryFieldHasOneRow(t *testing.T) {
	var d Dynamic
	rows := map[uintptr]int{}
	for _, s := range clusterSettings(&d) {
		if s.value != nil {
			rows[reflect.ValueOf(s.value).Field(0).Pointer()]++ // every value begins with the pointer to its field
		}
	}
	derived := []string{"StandbyUnclear", "WrittenMode", "WrittenFailsafe", "Raw"}
	for _, v := range []reflect.Value{reflect.ValueOf(&d).Elem(), reflect.ValueOf(&d.Maintenance).Elem()} {
		for f, value := range v.Fields() {
			if n := rows[value.Addr().Pointer()]; n != 1 && !slices.Contains(derived, f.Name) {
				t.Errorf("%s.%s has %d rows, want 1", v.Type().Name(), f.Name, n)
			}
		}
	}
}

func TestLoad_ClusterSettingsInFileAreIgnored(t *testing.T) {
	for _, key := range pghaKeys() {
		if key == keyDeclared || key == keyBackup { // these are member settings too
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
