package setup

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/feature/versioncheck"
)

const (
	defaultPort    = 5432
	restPort       = 8008
	etcdClientPort = 2379
	etcdPeerPort   = 2380
	backupPort     = 8432
	writePort      = 6432
	readPort       = 6433
	// The remaining ports listen only on loopback.
	writeMetricsPort = 9127
	readMetricsPort  = 9128
)

func poolerPorts() []int {
	return []int{writePort, readPort, writeMetricsPort, readMetricsPort}
}

func reservedPorts() []int {
	return slices.Concat([]int{etcdClientPort, etcdPeerPort, restPort, backupPort}, proxyPorts(), poolerPorts())
}

// checkPorts verifies that the ports of the parts to be added are free, except those that are about to be released.
func (p *plan) checkPorts(ctx context.Context, released map[int]bool) error {
	isNew := p.existing == nil
	addsEtcd := p.runsEtcd() && (isNew || p.Join && !p.seat.seated && !unitIs(ctx, "pgha-etcd", "active"))
	for _, part := range []struct {
		added      bool
		name, hint string
		ports      []int
	}{
		{isNew, "PostgreSQL", ", choose another port with --port, or have pgha manage it with --adopt", []int{p.Port}},
		{isNew, "the REST API", ", for example Patroni", []int{restPort}},
		{addsEtcd, "the embedded etcd", ", for example another etcd", []int{etcdClientPort, etcdPeerPort}},
		{p.backup.Archives(), "backups", ", for example pgBackRest's own service", []int{backupPort}},
		{!exists(p.poolerEnvFile()), "the proxy", ", for example the service haproxy", proxyPorts()},
		{p.Pooler && !p.hasPooler, "the pooler", "", poolerPorts()},
	} {
		for _, port := range part.ports {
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

// checkLeftovers refuses the files of another installation among those that this run would create.
func (p *plan) checkLeftovers() error {
	var paths []string
	resumed := p.resumesSecret()
	if p.existing == nil && !p.Join && !resumed { // a host that joins after a rotation is given the current secret
		paths = append(paths, p.SecretFile, p.CAFile)
	}
	// pgBackRest would apply another cluster's passphrase, on this host only.
	if p.existing == nil && (p.Backup != "" || len(p.BackupOptions) > 0) && !resumed {
		paths = append(paths, backupOptionsFile)
	}
	if p.existing == nil {
		paths = append(paths, p.poolerEnvFile())
	}
	if p.Pooler && !p.hasPooler {
		paths = append(paths, p.poolerFile(""))
	}
	for _, path := range paths {
		if exists(path) {
			return errhint.With(fmt.Errorf("%s already exists and is never overwritten", path), "move it away")
		}
	}
	if p.existing != nil {
		return nil
	}
	return checkEmpty(p)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// checkEmpty refuses existing data, which would not match the new passwords or could belong to another cluster.
func checkEmpty(p *plan) error {
	if hasFiles(p.DataDir) && !p.adopting {
		return flagError("data-dir", p.DataDir, "the directory is not empty",
			"choose an empty directory; to have pgha manage the server that runs in it, add --adopt")
	}
	if hasFiles(p.EtcdDir) {
		return errhint.With(fmt.Errorf("%s contains etcd data from an earlier installation", p.EtcdDir),
			"restore the configuration file of that installation, or move the directory away")
	}
	return nil
}

func hasFiles(dir string) bool {
	entries, _ := os.ReadDir(dir) // the agent creates a missing directory and reports an unreadable one
	for _, e := range entries {
		if e.Name() != "lost+found" {
			return true
		}
	}
	return false
}
