package yamldoc

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
	"pgregory.net/rapid"
)

// asJSON returns the meaning of a document.
func asJSON(text []byte) (string, error) {
	d, err := Parse(text)
	if err != nil {
		return "", err
	}
	out, err := json.Marshal(Value(d.Root))
	if err != nil {
		panic(err) // every accepted document must be storable
	}
	return string(out), d.Err()
}

func TestParse_Meaning(t *testing.T) {
	for text, want := range map[string]string{
		"":                             `null`,
		"# a comment":                  `null`,
		"---\na: 1\n...\n---\n":        `{"a":1}`,
		"# c\n%YAML 1.2\n---\na: 1":    `{"a":1}`,
		"\ufeffa: |\r\n  b\r\n  c\r\n": `{"a":"b\nc\n"}`,
		"\xff\xfea\x00:\x00 \x001\x00": `{"a":1}`,
		"  a: 1\n  b: 2":               `{"a":1,"b":2}`,
		"[no, Off, YES, on, y, oN, 'no', !!str no]":   `[false,false,true,true,"y","oN","no","no"]`,
		"[!!bool yes, !!int '5', !!binary YQ==, ~]":   `[true,5,"a",null]`,
		"[0770, 0x10, 1_000, 1.50, .inf, 2031-05-04]": `[504,16,1000,1.5,".inf","2031-05-04"]`,
		"123456789012345678901234":                    `123456789012345678901234`,
		"{on: 1, 010: 2, null: 3, '<<': 4}":           `{"010":2,"\u003c\u003c":4,"null":3,"on":1}`,
		"{b: 1, <<: [{a: 2, b: 2}, {a: 3, c: 3}]}":    `{"a":2,"b":1,"c":3}`,
		"{<<: {a: 1}, <<: {a: 2}}":                    `{"a":2}`,
		"a: &a\nb: {<<: *a}":                          `{"a":null,"b":{}}`,
		"[&a {b: 1}, {<<: *a}, *a]":                   `[{"b":1},{"b":1},{"b":1}]`,
	} {
		if got, err := asJSON([]byte(text)); err != nil || got != want {
			t.Errorf("%q: got %s, %v; want %s", text, got, err, want)
		}
	}
}

func TestParse_RefusesWithLine(t *testing.T) {
	aliases := "a0: &a0 [x, x, x, x, x, x, x, x, x]\n"
	for i := range 9 {
		aliases += fmt.Sprintf("a%d: &a%[1]d [%s]\n", i+1, strings.Repeat(fmt.Sprintf("*a%d, ", i), 9))
	}
	long := "a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a, ", 9) + "]"
	for _, tc := range [][2]string{
		{`"$user", public, hunter2`, "line 1: text after the end"},
		{"  a: 1\n  b: 2\nc: 3\nd: 4\n", "line 3: text after the end"},
		{"a: 1\n...\nb: 2\n", "line 3: text after the end"},
		{"a: 1\n---\nb: 2\n", "line 3: expected one YAML document"},
		{"a: 1\nb:\n  c: 1\n  d: 'e' hunter2\n  f: 1\n", "line 4: did not find expected key"},
		{"a: 1\nb: [1,\n  2]\nc: [3\nd: 4\n", "line 4: did not find expected ','"},
		{"a: 1\r\n# caf\xe9\r\nb: 2\r\n", "line 2: invalid character; save the file as UTF-8"},
		{"a:\n\tb: 1\n", "line 2: found character that cannot start any token; the line has a tab"},
		{"a: 1\rb: 2\r\x1a", "line 3: control characters"},
		{"a: 1\nb: *hunter2\nc: 1\n", "line 2: unknown anchor"},
		{"a: 1\nb: !hunter2\nc: 1\n", "line 2: unknown or unsuitable YAML tag"},
		{"a: 1\nb: !!hunter2 x", "line 2: unknown or unsuitable YAML tag"},
		{"a: !hunter2 {b: 1}", "line 1: unknown or unsuitable YAML tag"},
		{"a: !!int hunter2", "line 1: unknown or unsuitable YAML tag"},
		{"!hunter2", "line 1: unknown or unsuitable YAML tag"},
		{"a:\n  b: &hunter2\nc: 1\n", "line 2: a.b: has no value"},
		{"a:\n  b: 1\n  b: 2\n", "line 3: a.b: given twice, first in line 2"},
		{"a: 1\n<<: hunter2", "line 2: expected a mapping"},
		{"a: {{ hunter2 }}", "line 1: expected a simple key"},
		{"&a [*a]", "line 1: nested more than 64 levels"},
		{"&a {<<: *a}", "line 1: nested more than 64 levels"},
		{aliases, "too large once its aliases are expanded"},
		{long, "too large once its aliases are expanded"},
		{strings.Repeat("#", MaxSize+1), "limit of 2 MiB"},
	} {
		_, err := asJSON([]byte(tc[0]))
		if err == nil || !strings.Contains(err.Error(), tc[1]) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%.60q: got %v, want %q", tc[0], err, tc[1])
		}
	}
}

// checkPrinted fails unless a stored value has the same meaning after it has been printed and read.
func checkPrinted(t rapid.TB, stored string) {
	t.Helper()
	n, err := FromJSON([]byte(stored))
	if err != nil {
		t.Fatalf("%s: %v", stored, err)
	}
	printed, err := yaml.Marshal(n)
	if err != nil {
		t.Fatalf("%s: %v", stored, err)
	}
	if again, err := asJSON(printed); err != nil || again != stored {
		t.Fatalf("%s was printed as %q, which means %s, %v", stored, printed, again, err)
	}
}

func TestFromJSON_KeepsMeaning(t *testing.T) {
	words := rapid.SampledFrom([]string{
		"no", "On", "y", "null", "~", "<<", "=", "010", "1e3", "1:30", "2031-05-04", "---", "...", "- ", ": ", " #", "!", "&",
		"*", "|", "%", "'", `"`, `\`, "{", "[", ",", " ", "\t", "\n", "\r", "\x7f", "\u0085", "\u2028", "\ufeff", "😀", "a",
	})
	text := rapid.OneOf(rapid.String(), rapid.Map(rapid.SliceOfN(words, 0, 4), func(parts []string) string {
		return strings.Join(parts, "")
	}))
	value := rapid.OneOf(text.AsAny(), rapid.Bool().AsAny(), rapid.Int64().AsAny(), rapid.Just[any](nil),
		rapid.Float64().Filter(func(f float64) bool { return f != 0 }).AsAny())
	for range 3 {
		value = rapid.OneOf(value, rapid.SliceOfN(value, 0, 4).AsAny(), rapid.MapOfN(text, value, 0, 4).AsAny())
	}
	for seed := range 5000 {
		stored, err := json.Marshal(value.Example(seed))
		if err != nil {
			t.Fatal(err)
		}
		checkPrinted(t, string(stored))
	}
}

// FuzzParse checks that an accepted document is stored and printed with the same meaning, and that an error has a line.
func FuzzParse(f *testing.F) {
	f.Add([]byte("a: &a {b: no, c: [010, 1e3, '', ~]}\nd: {<<: *a}\ne: |\n  f\n"))
	f.Add([]byte("  a: !b 1\nc: \"\\N\"\n---\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		stored, err := asJSON(text)
		if err == nil {
			checkPrinted(t, stored)
		} else if !strings.Contains(err.Error(), "line ") {
			t.Errorf("no line in %q", err)
		}
	})
}
