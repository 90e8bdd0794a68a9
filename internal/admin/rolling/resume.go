package rolling

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
)

// CommandLine returns the pghactl command that restarts the selected members.
func (s Selection) CommandLine(scope string) string {
	words := slices.Concat([]string{"pghactl restart", scope}, s.Members, []string{"--rolling"})
	if s.Pending {
		words = append(words, "--pending")
	}
	if s.Upgraded {
		words = append(words, "--upgraded")
	}
	return strings.Join(words, " ")
}

// Stopped returns the error for a plan that failed after done steps. Its hint has the command that resumes. Conditions
// skip the completed members; without one, the remaining members have to be named.
func (p Plan) Stopped(scope string, sel Selection, done int, cause error) error {
	if !sel.Pending && !sel.Upgraded {
		sel.Members = p.Remaining(done)
	}
	// The cause is not wrapped, because its hint would replace the command that resumes.
	text := fmt.Sprintf("rolling restart stopped at step %d of %d: %v", done+1, len(p.Steps), cause)
	return errhint.With(errors.New(text), "%s\nto resume, run: %s",
		cmp.Or(errhint.Of(cause), "for details, run: pghactl list "+scope), sel.CommandLine(scope))
}
