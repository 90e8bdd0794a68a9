package setup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/feature/versioncheck"
)

const (
	defaultPort    = 5432
	restPort       = 8008
	etcdClientPort = 2379
	etcdPeerPort   = 2380
	primaryPort    = 5000 // of the proxy, like the next two
	replicaPort    = 5001
	healthPort     = 5002
	writePort      = 6432 // of the poolers
	readPort       = 6433
)

// ports returns all fixed ports of a host by name. Those without a constant listen only on loopback, except backup.
func ports() map[string]int {
	return map[string]int{
		"rest": restPort, "etcdClient": etcdClientPort, "etcdPeer": etcdPeerPort, "backup": 8432,
		"primary": primaryPort, "replica": replicaPort, "health": healthPort,
		"pooledPrimary": 5003, "pooledReplica": 5004, "proxyMetrics": 7000,
		"write": writePort, "read": readPort, "writeMetrics": 9127, "readMetrics": 9128,
	}
}

func reservedPorts() []int { return slices.Sorted(maps.Values(ports())) }

// checkMachine verifies that the machine has what the plan needs, and nothing in its way.
func (p *plan) checkMachine(ctx context.Context) error {
	if err := p.checkLeftovers(); err != nil || p.isWitness() {
		return err
	}
	if err := p.checkPrograms(ctx); err != nil {
		return err
	}
	if p.Pooler {
		if _, err := lookupGroup(poolerUser); err != nil {
			return err
		}
	}
	if err := p.checkAdopted(ctx); err != nil {
		return err
	}
	return p.checkVIP(ctx)
}

// checkLeftovers refuses the files and the data of another installation.
func (p *plan) checkLeftovers() error {
	var paths []string
	if p.old == nil {
		paths = append(paths, p.path("cluster.secret"), p.caFile(), p.path("pooler.env"))
	}
	// pgBackRest would apply another cluster's passphrase, on this host only.
	if p.old == nil && (len(p.backupSection()) > 0 || len(p.BackupOptions) > 0) {
		paths = append(paths, backupOptionsFile)
	}
	if p.old == nil && p.Pooler {
		paths = append(paths, p.path("pooler"))
	}
	if i := slices.IndexFunc(paths, exists); i >= 0 {
		return errhint.With(fmt.Errorf("%s already exists and is never overwritten", paths[i]), "move it away")
	}
	// Existing data would not match the new passwords, or could belong to another cluster.
	switch dataDir, etcd := p.config.PostgreSQL.DataDir, p.config.Pgha.Etcd.DataDir; {
	case p.old != nil:
	case hasFiles(dataDir) && !p.adopting:
		return flagError("data-dir", dataDir, "the directory is not empty",
			"choose an empty directory; to have pgha manage the server that runs in it, add --adopt")
	case hasFiles(etcd):
		return errhint.With(fmt.Errorf("%s contains etcd data from an earlier installation", etcd),
			"restore %s of that installation, or move the directory away", p.path(generated.HostFile))
	}
	return nil
}

// checkPrograms verifies that the programs of the selected parts are installed in supported versions.
func (p *plan) checkPrograms(ctx context.Context) error {
	var missing []string
	for _, program := range []struct {
		needed           bool
		name, versionArg string
	}{
		{p.Pooler, versions.PgBouncer, "--version"},
		{true, versions.HAProxy, "-vv"},
		{p.backup.PgBackRest != nil, versions.PgBackRest, "version"},
	} {
		if !program.needed {
			continue
		}
		name := strings.ToLower(program.name) // of both the command and its package
		path, err := exec.LookPath(versioncheck.FindDaemon(name))
		if err != nil {
			missing = append(missing, name)
			continue
		}
		out, err := run(ctx, path, program.versionArg)
		if err != nil {
			return errhint.With(fmt.Errorf("could not run %s: %w", name, err), "reinstall the package %s", name)
		}
		for _, found := range versions.Check(versions.Found{
			Program:  program.name,
			Version:  out,
			Postgres: p.PGVersion,
		}) {
			if found.Severity == problem.Critical {
				return errhint.With(fmt.Errorf("%s: %s", path, found.Summary), "%s", found.Remedy)
			}
		}
		if program.name == versions.HAProxy && strings.Contains(out, " -LUA") {
			return errhint.With(fmt.Errorf("%s was built without Lua", path), "install your distribution's package haproxy")
		}
	}
	if len(missing) > 0 {
		return errhint.With(fmt.Errorf("required programs are not installed: %s", strings.Join(missing, ", ")),
			"install their packages, for example with: apt install %s", strings.Join(missing, " "))
	}
	return nil
}

// releasePorts returns the changes that stop the unused services of Debian's packages. It fails if anything else uses
// one of the member's ports.
func (p *plan) releasePorts(ctx context.Context) (changes []change, _ error) {
	released := map[int]bool{p.Port: p.adopting}
	if !p.hasRun() && !p.adopting && !p.isWitness() {
		unused, err := unusedDebianClusters(ctx, p.Port)
		if err != nil {
			return nil, err
		}
		for _, c := range unused {
			released[p.Port] = true
			changes = append(changes, change{
				fmt.Sprintf("Disabled the empty PostgreSQL cluster %s. Its files remain in %s.", c, c.dataDir),
				func() error { return c.disable(ctx) },
			})
		}
	}
	if p.Pooler {
		stop, active, err := disablePackagedPgBouncer(ctx)
		if err != nil {
			return nil, err
		}
		changes, released[writePort] = append(changes, stop...), active
	}
	return changes, p.checkPorts(ctx, released)
}

// checkPorts verifies that the ports of the parts to be added are free, except those that are about to be released.
func (p *plan) checkPorts(ctx context.Context, released map[int]bool) error {
	isServer := p.old == nil && !p.isWitness()
	addsEtcd := p.Voter && (p.old == nil || p.flags.Join && !p.seat.seated && !unitIs(ctx, "pgha-etcd", "active"))
	byName := ports()
	byName["server"] = p.Port
	for _, part := range []struct {
		added             bool
		name, hint, ports string
	}{
		{isServer, "PostgreSQL", ", choose another port with --port, or have pgha manage it with --adopt", "server"},
		{isServer, "the REST API", ", for example Patroni", "rest"},
		{addsEtcd, "the embedded etcd", ", for example another etcd", "etcdClient etcdPeer"},
		{p.backup.Archives(), "backups", ", for example pgBackRest's own service", "backup"},
		{
			isServer, "the proxy", ", for example the service haproxy",
			"primary replica health pooledPrimary pooledReplica proxyMetrics",
		},
		// An interrupted run may have started the pooler.
		{p.addsPooler() && !unitIs(ctx, "pgha-pooler", "active"), "the pooler", "", "write read writeMetrics readMetrics"},
	} {
		for name := range strings.FieldsSeq(part.ports) {
			port := byName[name]
			if !part.added || released[port] {
				continue
			}
			l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+strconv.Itoa(port))
			if err != nil {
				return errhint.With(fmt.Errorf("port %d is not available for %s: %w", port, part.name, err),
					"stop the program that uses it%s\nto find it, run: ss -ltnp sport = :%d", part.hint, port)
			}
			_ = l.Close()
		}
	}
	return nil
}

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
			return nil, flagError("port", strconv.Itoa(port),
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

// disablePackagedPgBouncer returns the change that disables the service which Debian's package starts on the pooler's
// port, and whether that service is running. It fails if the service may be in use.
func disablePackagedPgBouncer(ctx context.Context) (_ []change, active bool, _ error) {
	const ini = "/etc/pgbouncer/pgbouncer.ini"
	active = unitIs(ctx, "pgbouncer", "active")
	if !active && !unitIs(ctx, "pgbouncer", "enabled") {
		return nil, false, nil
	}
	text, err := fsutil.ReadSmall(ini, fsutil.SmallFileMax)
	switch port, configured := parsePgBouncerINI(string(text)); {
	case port != writePort:
		return nil, false, nil
	case err != nil || configured:
		return nil, false, flagError("pooler", "",
			fmt.Sprintf("the service pgbouncer uses port %d and may have databases in %s; it was not changed",
				port, ini),
			"to replace it, run: systemctl disable --now pgbouncer")
	}
	return []change{
		systemctl(ctx, "Disabled the service pgbouncer, which had no databases.", "disable", "--now", "pgbouncer"),
	}, active, nil
}

// parsePgBouncerINI returns the port in a configuration of PgBouncer, and whether it lists a database or includes a
// file.
func parsePgBouncerINI(text string) (port int, configured bool) {
	port, section := writePort, ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch key, value, _ := strings.Cut(line, "="); {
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
