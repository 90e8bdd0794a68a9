package setup

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/hostfile"
)

// checkMachine verifies that the machine has what the new host needs, and nothing in its way.
func (d delta) checkMachine(ctx context.Context) error {
	h := d.next
	if d.old == nil {
		if err := checkLeftovers(h, d.t.config); err != nil {
			return err
		}
	}
	if h.IsWitness() {
		return nil
	}
	if err := checkPrograms(ctx, h, d.t.backup); err != nil {
		return err
	}
	if h.Pooler {
		if _, err := hostdir.LookupGroup(hostfile.PoolerUser); err != nil {
			return err
		}
	}
	for _, check := range d.t.checks {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return d.checkVIP(ctx)
}

// checkLeftovers refuses the files and the data of another installation on a new host, whose configuration is c.
func checkLeftovers(h *hostfile.Host, c *config.Config) error {
	paths := []string{h.Path("cluster.secret"), h.CAFile(), h.Path("pooler.env")}
	// pgBackRest would apply another cluster's passphrase, on this host only.
	if h.HasBackups() || len(h.BackupOptions) > 0 {
		paths = append(paths, hostfile.BackupOptionsFile)
	}
	if h.Pooler {
		paths = append(paths, h.Path("pooler"))
	}
	if i := slices.IndexFunc(paths, hostdir.Exists); i >= 0 {
		return errhint.With(fmt.Errorf("%s already exists and is never overwritten", paths[i]), "move it away")
	}
	// Existing data would not match the new passwords, or could belong to another cluster.
	if dir := c.PostgreSQL.DataDir; hasFiles(dir) && h.Adoption == nil {
		return errhint.Flag("data-dir", dir, "the directory is not empty",
			"choose an empty directory; to have pgha manage the server that runs in it, add --adopt")
	}
	if dir := c.Pgha.Etcd.DataDir; hasFiles(dir) {
		return errhint.With(fmt.Errorf("%s contains etcd data from an earlier installation", dir),
			"restore %s of that installation, or move the directory away", h.Path(hostfile.Name))
	}
	return nil
}

// checkPrograms verifies that the programs of the selected parts are installed in supported versions.
func checkPrograms(ctx context.Context, h *hostfile.Host, backups config.Backup) error {
	var missing []string
	for _, program := range []struct {
		needed           bool
		name, versionArg string
	}{
		{h.Pooler, versions.PgBouncer, "--version"},
		{true, versions.HAProxy, "-vv"},
		{backups.PgBackRest != nil, versions.PgBackRest, "version"},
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
			Postgres: h.PGVersion,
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
