package verify

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/admin"
)

func TestAllLackSpace(t *testing.T) {
	refusal := func(cause error) error { return fmt.Errorf("could not start: %w", admin.Invalidf("%w", cause)) }
	full, invalid := refusal(checkFits(1<<30, "/state", 1<<30, 0)), refusal(errors.New("no backups"))
	for _, c := range []struct {
		err  error
		want bool
	}{
		{full, true},
		{errors.Join(full, full), true},
		{nil, false},
		{invalid, false},
		{errors.Join(full, invalid), false},
		{errors.Join(full, errors.New("timeout")), false},
	} {
		if got := allLackSpace(c.err); got != c.want {
			t.Errorf("%v: got %t, want %t", c.err, got, c.want)
		}
	}
}
