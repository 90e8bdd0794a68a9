package postgres

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestSettingText_UsesUniqueNames(t *testing.T) {
	set := election.SyncSetting{Any: true, Wait: 1, Names: []string{"b", "c.d", "e"}}
	unique := map[string]string{"b": OwnName("b", "10.0.0.2:5432"), "c.d": OwnName("c.d", "[::1]:5432")}
	text, err := settingText(set, []string{"e"}, unique)
	if want := `ANY 1 ("b (10.0.0.2:5432)","c.d ([::1]:5432)","e (history not proven)")`; err != nil || text != want {
		t.Fatalf("got %s (%v), want %s", text, err, want)
	}
	if got, err := ParseSyncText(text); err != nil || !got.Equal(set) {
		t.Errorf("reads back as %+v (%v)", got, err)
	}
	if got := uniqueNamesIn(text); len(got) != 2 || got["b"] != unique["b"] {
		t.Errorf("unique names: %v", got)
	}
	for name, address := range map[string]string{"é": "h:1", strings.Repeat("n", 60): "h:1", "b": "no port", "b (h:1)": "h:1"} {
		if own := OwnName(name, address); own != "" {
			t.Errorf("%q at %s: got %q, which would be truncated or could not be parsed", name, address, own)
		}
	}
}
