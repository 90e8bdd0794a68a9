package benchreport

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReplace_ChangesOnlyItsSection(t *testing.T) {
	path := filepath.Join(t.TempDir(), "page.md")
	const other = "<!-- begin b -->\nkept\n<!-- end b -->\n"
	if err := os.WriteFile(path, []byte("head\n<!-- begin a -->\nold\n<!-- end a -->\n"+other), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"first", "second\n"} {
		if err := Replace(path, "a", text); err != nil {
			t.Fatal(err)
		}
	}
	if err := Replace(path, "missing", "text"); err == nil {
		t.Error("a section without markers was accepted")
	}
	got, err := os.ReadFile(path)
	if want := "head\n<!-- begin a -->\n\nsecond\n\n<!-- end a -->\n" + other; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
