package errhint

import (
	"errors"
	"fmt"
	"testing"
)

func TestText(t *testing.T) {
	cause := errors.New("failed")
	for _, tt := range []struct {
		name string
		err  error
		want string
	}{
		{"no hint", cause, "failed"},
		{"wrapped", fmt.Errorf("%w on a", With(cause, "run %s", "x")), "failed on a\nhint: run x"},
		{"nested", With(With(cause, "inner"), "outer"), "failed\nhint: inner"},
		{"empty inner hint", With(With(cause, ""), "outer"), "failed\nhint: outer"},
		{"several lines", With(cause, "one\n\ntwo\n"), "failed\nhint: one\nhint: two"},
		{
			"joined", errors.Join(With(cause, "one"), With(cause, "two"), With(cause, "one")),
			"failed\nfailed\nfailed\nhint: one\nhint: two",
		},
	} {
		if got := Text(tt.err); got != tt.want || !errors.Is(tt.err, cause) {
			t.Errorf("%s: got %q, want %q and the cause", tt.name, got, tt.want)
		}
	}
	if got := Of(nil); got != "" {
		t.Errorf("Of(nil) = %q", got)
	}
}
