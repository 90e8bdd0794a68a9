package errhint

import (
	"errors"
	"fmt"
	"io/fs"
	"syscall"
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

func TestCause_OmitsOnlyWhatTheInnermostErrorReplaces(t *testing.T) {
	full := &fs.PathError{Op: "write", Path: "/data/x", Err: syscall.ENOSPC}
	for want, err := range map[string]error{
		"write /data/x: no space left on device":        fmt.Errorf("could not start: %w", fmt.Errorf("could not write: %w", full)),
		"open x: permission denied":                     fmt.Errorf("a: %w", errors.Join(&fs.PathError{Op: "open", Path: "x", Err: syscall.EACCES})),
		"pg_rewind failed: exit status 1":               fmt.Errorf("pg_rewind failed: %w", errors.New("exit status 1")),
		"first\nwrite /data/x: no space left on device": errors.Join(errors.New("first"), full),
	} {
		if got := Cause(err); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
