package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/hba"
	"github.com/pgha/pgha/internal/restapi"
)

// unitStateDir is the StateDirectory= of the package's units, which systemd creates before the first start.
const unitStateDir = "/var/lib/pgha"

// checkStart runs the checks of a start for --validate-config, without changing the member's files. The process must
// have the agent's user. It passes findings that may not apply to the service to warn.
func checkStart(ctx context.Context, c *config.Config, warn func(error)) error {
	errs := []error{storedformat.CheckStateDir(c.Pgha.StateDir)}
	_, noUnitDir := os.Stat(unitStateDir)
	for _, dir := range directories(c) {
		if err := checkDir(dir); noUnitDir == nil || !fsutil.Inside(dir, unitStateDir) {
			errs = append(errs, err)
		}
	}
	identity, _ := c.Identity() // the caller has checked it
	errs = append(errs, restapi.CheckTLS(restOptions(c, identity, nil)))
	if _, err := client.New(peerOptions(c, identity, nil)); err != nil {
		errs = append(errs, fmt.Errorf("ctl: %w", err))
	}
	pg, err := postgres.New(postgresOptions(c, nil), zap.NewNop())
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	if b := c.Bootstrap; b != nil && b.Method == "initdb" && b.DataSource == nil && pg.Data.CheckComplete() != nil {
		if err := pg.Bootstrap.CheckInit(ctx, b.InitDB, 0); err != nil { // the service may have another locale
			warn(fmt.Errorf("this member could not create a cluster: %w", err))
		}
	}
	rejected, err := rejectedRules(ctx, c, pg)
	if err != nil {
		warn(fmt.Errorf("could not have PostgreSQL check pg_hba and pg_ident: %w", err))
	}
	return errors.Join(append(append(errs, pg.Data.CheckUsable()), rejected...)...)
}

// rejectedRules returns the errors that PostgreSQL finds in the file's lines for pg_hba.conf and pg_ident.conf.
func rejectedRules(ctx context.Context, c *config.Config, pg *postgres.Server) (rejected []error, err error) {
	lists := c.RuleLists()
	if len(lists) == 0 {
		return nil, nil
	}
	dir, err := os.MkdirTemp("", "pgha-validate-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	checker, err := pg.ScratchRuleChecker(ctx, dir)
	if err != nil {
		return nil, err
	}
	raw, _ := c.InitialDynamic() // validated by Load
	dynamic, _, _ := config.ParseDynamic(raw)
	for _, list := range lists {
		err := checker.CheckPart(ctx, pg.RuleFile(list.Ident, list.Lines, config.Effective(c, dynamic).Parameters))
		if _, ok := errors.AsType[*hba.Rejection](err); ok {
			rejected = append(rejected, fmt.Errorf("%s: %w", list.Path, err))
		} else if err != nil {
			return rejected, err
		}
	}
	return rejected, nil
}

// checkDir returns an error if this process may neither write to dir nor create it.
func checkDir(dir string) error {
	if dir == "" {
		return nil
	}
	err := unix.Access(dir, unix.W_OK|unix.X_OK)
	for at := linkTarget(dir); errors.Is(err, fs.ErrNotExist) && at != filepath.Dir(at); {
		at = filepath.Dir(at)
		err = unix.Access(at, unix.W_OK|unix.X_OK)
	}
	if !errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return fmt.Errorf(
		"could not use directory %s as user %s: %w (create it with: install -d -o %[2]s -m 700 %[1]s; "+
			"if another user owns the data, set User= in the unit, or use --user)", dir, currentUser(), err,
	)
}

// linkTarget returns the target of a symbolic link, or path itself if it is none.
func linkTarget(path string) string {
	target, err := os.Readlink(path)
	switch {
	case err != nil:
		return path
	case filepath.IsAbs(target):
		return target
	}
	return filepath.Join(filepath.Dir(path), target)
}
