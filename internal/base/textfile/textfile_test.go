package textfile

import (
	"errors"
	"io/fs"
	"strings"
	"testing"
)

func TestRead_EditorsMakeNoDifference(t *testing.T) {
	for name, saved := range map[string]string{
		"plain":            "ä\nb\n",
		"byte order mark":  "\ufeffä\nb\n",
		"CRLF":             "ä\r\nb\r\n",
		"UTF-16, Windows":  "\xff\xfe\xe4\x00\r\x00\n\x00b\x00\r\x00\n\x00",
		"UTF-16 big-ended": "\xfe\xff\x00\xe4\x00\n\x00b\x00\n",
	} {
		if got, err := Read(strings.NewReader(saved)); err != nil || string(got) != "ä\nb\n" {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}

func TestDecode_KeepsOtherBytes(t *testing.T) {
	for _, text := range []string{"", "a", "ab", "\xe4\xff\x00", "a\rb", " a \t"} {
		for _, mark := range []string{"", "\ufeff"} {
			if got := Decode([]byte(mark + text)); string(got) != text {
				t.Errorf("%q: got %q", mark+text, got)
			}
		}
	}
}

func TestReadFile_EndlessFile(t *testing.T) {
	_, err := ReadFile("/dev/zero")
	if e, ok := errors.AsType[*fs.PathError](err); !ok || e.Path != "/dev/zero" || !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}
