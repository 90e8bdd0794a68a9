package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/hba"
)

// RejectedRules describes the lines of pg_hba and pg_ident that PostgreSQL rejects in the lists that the dynamic
// configuration doc changes. It returns an error if this member cannot check them, for example because it has no data.
func (a *Agent) RejectedRules(ctx context.Context, doc []byte) (found []string, err error) {
	var before []byte
	a.facts.With(func(f *server.Facts) { before = f.RawConfig })
	next, _, _ := config.ParseDynamic(doc) // an invalid configuration has no lists
	for _, list := range config.ChangedRuleLists(before, doc) {
		parameters := config.Effective(a.Settings().Config, next).Parameters
		err := a.pg.RuleChecker().CheckPart(ctx, a.pg.RuleFile(list.Ident, list.Lines, parameters))
		if _, rejected := errors.AsType[*hba.Rejection](err); rejected {
			found = append(found, list.Path+": "+err.Error())
		} else if err != nil {
			return found, fmt.Errorf("could not check %s: %w", list.Path, err)
		}
	}
	return found, nil
}
