package config

import "testing"

func TestParseDynamic_StrictModeFollowsServersUnlessSet(t *testing.T) {
	for doc, want := range map[string]bool{
		`{}`:                       false,
		`{"pgha": {"servers": 2}}`: false,
		`{"pgha": {"servers": 3}}`: true,
		`{"pgha": {"servers": 3}, "synchronous_mode_strict": null}`:  true,
		`{"pgha": {"servers": 3}, "synchronous_mode_strict": false}`: false,
		`{"pgha": {"servers": 1}, "synchronous_mode_strict": true}`:  true,
	} {
		d, warnings, err := ParseDynamic([]byte(doc))
		if err != nil || len(warnings) > 0 || d.SynchronousModeStrict != want {
			t.Errorf("%s: strict = %t, want %t (%v, %v)", doc, d.SynchronousModeStrict, want, warnings, err)
		}
	}
}

func TestWithServers_ChangesOnlyAnExistingCount(t *testing.T) {
	for doc, want := range map[string]string{
		`{"pgha":{"servers":1,"tune":true}}`: `{"pgha":{"servers":3,"tune":true}}`,
		`{"synchronous_mode":true}`:          `{"synchronous_mode":true}`,
		`[`:                                  `[`,
	} {
		if got := string(WithServers([]byte(doc), 3)); got != want {
			t.Errorf("%s: got %s, want %s", doc, got, want)
		}
	}
}
