package setup

import (
	"context"
	"fmt"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/hostfile"
)

// disablePackagedPgBouncer returns the change that disables the service which Debian's package starts on the pooler's
// port, and whether that service is running. It fails if the service may be in use.
func disablePackagedPgBouncer(ctx context.Context) (_ []change, active bool, _ error) {
	const ini = "/etc/pgbouncer/pgbouncer.ini"
	active = unitIs(ctx, "pgbouncer", "active")
	if !active && !unitIs(ctx, "pgbouncer", "enabled") {
		return nil, false, nil
	}
	text, err := fsutil.ReadSmall(ini, fsutil.SmallFileMax)
	pooler := stack.ParsePgBouncer(string(text))
	port := pooler.Port()
	switch {
	case port != hostfile.WritePort:
		return nil, false, nil
	case err != nil || pooler.InUse():
		return nil, false, errhint.Flag("pooler", "",
			fmt.Sprintf("the service pgbouncer uses port %d and may have databases in %s; it was not changed",
				port, ini),
			"to replace it, run: systemctl disable --now pgbouncer")
	}
	return []change{
		systemctlChange("Disabled the service pgbouncer, which had no databases.", "disable", "--now", "pgbouncer"),
	}, active, nil
}
