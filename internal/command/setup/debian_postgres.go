package setup

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
)

// debianCluster is a PostgreSQL instance that postgresql-common manages. On Debian and Ubuntu, installing the server
// package creates and starts one named "main" on port 5432.
type debianCluster struct {
	version, name, owner, dataDir string
	running                       bool
}

func (c debianCluster) String() string { return c.version + "/" + c.name }

func (c debianCluster) startConf() string {
	return filepath.Join("/etc/postgresql", c.version, c.name, "start.conf")
}

// usageQuery returns an empty string for an instance that is unchanged since initdb, and otherwise the evidence that
// it is in use. Objects that users create have OIDs from 16384 (FirstNormalObjectId).
const usageQuery = `SET search_path = pg_catalog; SELECT concat_ws(', ',
	(SELECT 'contains databases' FROM pg_database WHERE oid >= 16384 LIMIT 1),
	(SELECT 'contains roles' FROM pg_roles WHERE oid >= 16384 LIMIT 1),
	(SELECT 'contains tables' FROM pg_class WHERE oid >= 16384 LIMIT 1),
	(SELECT 'has clients' FROM pg_stat_activity WHERE client_port IS NOT NULL AND pid <> pg_backend_pid() LIMIT 1),
	(SELECT 'is a standby' WHERE pg_is_in_recovery()))`

// unusedDebianClusters returns the running, empty instances on the port, which are safe to stop. It returns an error
// if an instance uses the port, or would do so after a reboot, and cannot be shown to be empty.
func unusedDebianClusters(ctx context.Context, port int) ([]debianCluster, error) {
	listing, err := run(ctx, "pg_lsclusters", "--no-header")
	if errors.Is(err, exec.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("could not list the existing PostgreSQL clusters: %w", err)
	}
	var unused []debianCluster
	for _, c := range parseClusters(listing, port) {
		if !c.running && !c.startsAtBoot() {
			continue
		}
		reason := "is stopped but starts at boot"
		if c.owner != "postgres" { // the owner is that of a directory, which postgres can replace by a link
			reason = "belongs to the user " + c.owner
		} else if c.running {
			reason, err = runAsPostgres(ctx, "psql", "--cluster", c.String(), "-XAtqw", "-d", "postgres", "-c", usageQuery)
			if err != nil {
				reason = "could not be inspected (" + err.Error() + ")"
			}
		}
		if reason != "" {
			return nil, errhint.Flag("port", strconv.Itoa(port),
				fmt.Sprintf("the existing PostgreSQL cluster %s uses this port and %s; it was not changed", c, reason),
				"to keep it running, choose another port with --port\n"+
					"to have pgha manage it, add --adopt\n"+
					fmt.Sprintf("to disable it, run: pg_ctlcluster %s %s stop; echo manual > %s",
						c.version, c.name, c.startConf()))
		}
		unused = append(unused, c)
	}
	return unused, nil
}

// parseClusters returns the instances in the output of pg_lsclusters that are configured for the port, or all
// for port 0.
func parseClusters(listing string, port int) []debianCluster {
	var clusters []debianCluster
	for line := range strings.Lines(listing) {
		// The columns are version, name, port, status, owner, data directory and log file.
		if f := strings.Fields(line); len(f) >= 6 && (port == 0 || f[2] == strconv.Itoa(port)) {
			clusters = append(clusters, debianCluster{
				version: f[0], name: f[1], running: strings.HasPrefix(f[3], "online"), owner: f[4], dataDir: f[5],
			})
		}
	}
	return clusters
}

func (c debianCluster) startsAtBoot() bool {
	text, _ := fsutil.ReadSmall(c.startConf(), fsutil.SmallFileMax) // a missing file means "auto"
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		if mode := strings.TrimSpace(line); mode != "" {
			return mode == "auto"
		}
	}
	return true
}

// disable stops the instance and prevents it from starting at boot. Its data and settings are kept.
func (c debianCluster) disable(ctx context.Context) error {
	_, err := runAsPostgres(ctx, "sh", "-c",
		`printf '%s\n' '# Changed from "auto" by pgha-agent init, because pgha uses the same port.' manual >"$1"`,
		"sh", c.startConf())
	if err == nil {
		_, err = run(ctx, "pg_ctlcluster", c.version, c.name, "stop")
	}
	if err == nil && hasSystemd() {
		_, err = run(ctx, "systemctl", "daemon-reload") // a systemd generator reads start.conf
	}
	if err != nil {
		return fmt.Errorf("could not disable the empty PostgreSQL cluster %s: %w", c, err)
	}
	return nil
}
