package agentcmd

import (
	"fmt"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func TestSkippedVariables(t *testing.T) {
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String("A=1\r\nB='x\r\ny'\r\n")
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]string{
		"A=1\r\n  B = 2\n#export C=3\n":    "map[]",
		"\ufeffA=1\r\nB=2\r\n":             "map[A:1]",
		"\ufeff# comment\nA=1\n":           "map[]",
		"A=1\nexport A=\"x y\"\nB=2":       "map[A:x y]",
		"export A=1\nA=2\nexport B=a b \n": "map[B:a b]",
		"A='x=1\nexport B=2'\n":            "map[]",
		wide:                               "map[A:1 B:x\ny]",
	} {
		if got := fmt.Sprint(skippedVariables([]byte(text))); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
