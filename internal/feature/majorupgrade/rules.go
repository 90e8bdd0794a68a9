package majorupgrade

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/hba"
)

// checkRules has the new version judge this member's pg_hba.conf and pg_ident.conf, which pg_upgrade does not read. A
// version may remove an authentication method. The workspace must have its new cluster.
func (w workspace) checkRules(ctx context.Context, to programs) (found findings) {
	for _, ident := range []bool{false, true} {
		path, f, err := w.pg.RuleFileInPlace(ident)
		if err == nil {
			err = hba.Checker{
				Runner: w.runner, Program: to.path("postgres"), ConfigDir: filepath.Dir(path),
				Data: datadir.New(w.new(), w.dir, w.runner.Credential, w.log),
			}.Check(ctx, f)
		}
		if _, rejected := errors.AsType[*hba.Rejection](err); rejected {
			found.block("change or remove the line with pghactl edit-config, or in the member's file",
				"%s is not valid in version %d: %v", filepath.Base(path), to.Major, err)
		} else if err != nil && !errors.Is(err, fs.ErrNotExist) { // pg_ident.conf is optional
			found.block("check the installation", "PostgreSQL %d could not check %s: %v", to.Major, path, err)
		}
	}
	return found
}
