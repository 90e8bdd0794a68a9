package declaration

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestRemedy_BlamesOnlyMistakesInTheDeclaration(t *testing.T) {
	unreachable := newPlanner(t, "roles: [{name: app, password: generate}]", catalog{roles: roles("app")})
	unreachable.loginStore = storedLogin{err: context.DeadlineExceeded}
	for _, tt := range []struct {
		err     error
		mistake bool
	}{
		{newPlanner(t, "roles: [{name: app, in: [unknown]}]", catalog{}).compare(t.Context()), true},
		{fmt.Errorf("could not drop a role: %w", &pgconn.PgError{Code: "2BP01"}), true},
		{unreachable.compare(t.Context()), false},
		{&pgconn.PgError{Code: "57P01"}, false},
	} {
		if got := notApplied(tt.err).Remedy; tt.err == nil || strings.Contains(got, "correct the declaration") != tt.mistake {
			t.Errorf("%v: got the remedy %q", tt.err, got)
		}
	}
}
