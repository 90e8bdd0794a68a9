package setup

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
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
	port, configured := parsePgBouncerINI(string(text))
	switch {
	case port != hostfile.WritePort:
		return nil, false, nil
	case err != nil || configured:
		return nil, false, errhint.Flag("pooler", "",
			fmt.Sprintf("the service pgbouncer uses port %d and may have databases in %s; it was not changed",
				port, ini),
			"to replace it, run: systemctl disable --now pgbouncer")
	}
	return []change{
		systemctlChange("Disabled the service pgbouncer, which had no databases.", "disable", "--now", "pgbouncer"),
	}, active, nil
}

// parsePgBouncerINI returns the port in a configuration of PgBouncer, and whether it lists a database or includes a
// file.
func parsePgBouncerINI(text string) (port int, configured bool) {
	port = hostfile.WritePort
	section := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		key, value, _ := strings.Cut(line, "=")
		switch {
		case line == "" || line[0] == ';' || line[0] == '#':
		case line[0] == '[':
			section = line
		case line[0] == '%' || strings.Contains(section, "databases"):
			configured = true
		case strings.TrimSpace(key) == "listen_port":
			port, _ = strconv.Atoi(strings.TrimSpace(value)) // PgBouncer does not start with another value
		}
	}
	return port, configured
}
