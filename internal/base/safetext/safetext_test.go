package safetext

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

func TestEscape_ControlCharacters(t *testing.T) {
	for in, want := range map[string]string{
		"größe\t日本\n":        "größe\t日本\n",
		"x\x1b[2J\x1b]0;t\a": `x\u001b[2J\u001b]0;t\u0007`,
		"a\rb\x00\x7f":       `a\u000db\u0000\u007f`,
		"\u009b2J \u202eabc": `\u009b2J \u202eabc`,
		"\x9b2J":             "\ufffd2J",
	} {
		if got := Escape(in); got != want {
			t.Errorf("Escape(%q) = %q, want %q", in, got, want)
		}
	}
	if got := Line("a\nMAINPID=1"); got != `a\nMAINPID=1` {
		t.Errorf("Line returned %q", got)
	}
}

func TestWriter_PassesOnlyHarmlessColors(t *testing.T) {
	const text = "\x1b[1;31mred\x1b[0m \x1b[8mhidden \x1b[2J"
	for colors, want := range map[bool]string{
		true:  "\x1b[1;31mred\x1b[0m \\u001b[8mhidden \\u001b[2J",
		false: Escape(text),
	} {
		var b bytes.Buffer
		if _, err := io.WriteString(NewWriter(&b, colors), text); err != nil || b.String() != want {
			t.Errorf("colors %v: got %q, %v", colors, b.String(), err)
		}
	}
}

func TestTruncate_KeepsCharactersWhole(t *testing.T) {
	if got := Truncate("aöö", 4) + Truncate("ab", 2); got != "aö…ab" {
		t.Errorf("got %q", got)
	}
}

func TestTooDeep_IgnoresStrings(t *testing.T) {
	for text, want := range map[string]bool{
		`[[1],[2],{"a":3}]`: false, `[{"a":[]}]`: true, `["\"[[[", "\\"]`: false, `["\\",[[]]]`: true,
	} {
		if got := TooDeep([]byte(text), 2); got != want {
			t.Errorf("TooDeep(%s) = %v", text, got)
		}
	}
}

func FuzzWriter(f *testing.F) {
	f.Add("ö\u009b\x1b[0m日\u202e", 3)
	f.Fuzz(func(t *testing.T, text string, step int) {
		var b bytes.Buffer
		w := NewWriter(&b, false)
		for rest := text + "\n"; rest != ""; {
			n := min(len(rest), step&3+1)
			_, _ = io.WriteString(w, rest[:n])
			rest = rest[n:]
		}
		got := b.String()
		control := func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }
		if got != Escape(text+"\n") || !utf8.ValidString(got) || strings.ContainsFunc(got, control) {
			t.Errorf("wrote %q for %q", got, text)
		}
		encoded, _ := json.Marshal(text)
		var decoded string
		if err := json.Unmarshal([]byte(Escape(string(encoded))), &decoded); err != nil ||
			utf8.ValidString(text) && decoded != text {
			t.Errorf("JSON of %q decodes as %q, %v", text, decoded, err)
		}
	})
}
