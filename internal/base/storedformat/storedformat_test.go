package storedformat

import (
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
)

func TestCheckRange(t *testing.T) {
	for _, c := range []struct {
		text           string
		oldest, newest Number
		want           string
	}{
		{"", 1, 2, ""},
		{"1", 1, 2, ""},
		{"2\n", 1, 2, ""},
		{"\x00\x00", 1, 2, ""},
		{"-3", 1, 2, ""},
		{"", 2, 3, ""},
		{"3\n", 1, 2, "the token has format 3 and needs a newer version of pgha: this one reads formats 1 to 2"},
		{"3", 4, 5, "the token has format 3 and needs an older version of pgha: this one reads formats 4 to 5"},
		{"", 3, 4, "the token has format 2 or earlier and needs an older version of pgha: this one reads formats 3 to 4"},
	} {
		err := Parse(c.text).checkRange("the token", c.oldest, c.newest)
		switch {
		case c.want == "" && err == nil:
		case !errors.As(err, new(*Error)) || err.Error() != c.want || errhint.Of(err) == "":
			t.Errorf("%q with formats %d to %d: got %v, want %q with a hint", c.text, c.oldest, c.newest, err, c.want)
		}
	}
}
