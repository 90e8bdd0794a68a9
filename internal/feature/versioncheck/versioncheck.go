// Package versioncheck reports the local programs with an unsupported version, and a minor upgrade of PostgreSQL that
// is installed but not running. The agent's check of etcd, package pooler and pghactl check the versions of etcd,
// PgBouncer and Patroni.
package versioncheck

import (
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// versionInterval is how soon the agent notices a replaced program. A check runs no program that is unchanged.
const versionInterval = 30 * time.Second

// Register adds the periodic checks and the route InstalledPath.
func Register(host *feature.Host) {
	registerMinorUpgrade(host)
	var cache proc.VersionCache
	checkVersions := func(ctx context.Context, env feature.Env) error {
		server := cache.Output(ctx, env.Postgres.Program("postgres"), "--version")
		found := Local(ctx, &cache, server, env.Settings().Effective)
		if host.REST.HasLocalBalancer() {
			output := cache.Output(ctx, FindDaemon("haproxy"), "-v")
			found = append(found, versions.Found{Program: versions.HAProxy, Version: output})
		}
		env.Problems.Set("versions", versions.Check(found...)...)
		return nil
	}
	host.AddService(feature.Service{
		Name: "check program versions", Run: feature.Repeat(versionInterval, feature.DefaultTimeout, checkVersions),
	})
}

// Local returns PostgreSQL, for which server is the output of --version, and the backup tool.
func Local(ctx context.Context, cache *proc.VersionCache, server string, e config.EffectivePostgres) []versions.Found {
	return []versions.Found{
		{Program: versions.PostgreSQL, Version: server}, BackupTool(ctx, cache, e, versions.Major(server)),
	}
}

// BackupTool returns the tool that archive_command calls, which pgha.backup sets too, or else the zero value.
func BackupTool(ctx context.Context, cache *proc.VersionCache, e config.EffectivePostgres, major int) versions.Found {
	if slices.Contains([]string{"", "off", "false", "no", "0"}, strings.ToLower(e.Parameters["archive_mode"])) {
		return versions.Found{}
	}
	separator := func(r rune) bool { return strings.ContainsRune(" \t\n'\";&|()", r) }
	for word := range strings.FieldsFuncSeq(e.Parameters["archive_command"], separator) {
		program, arg := versions.PgBackRest, "version"
		if name := filepath.Base(word); name == "wal-g" {
			program, arg = versions.WALG, "--version"
		} else if name != "pgbackrest" {
			continue
		}
		if path, err := exec.LookPath(word); err == nil { // fails for a directory with the tool's name
			return versions.Found{Program: program, Version: cache.Output(ctx, path, arg), Postgres: major}
		}
	}
	return versions.Found{}
}

// FindDaemon returns the path of a program that Debian installs outside an ordinary user's PATH.
func FindDaemon(name string) string {
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	return filepath.Join("/usr/sbin", name)
}

const checkInterval = 5 * time.Second

// upgradeWatcher compares the version of the server binary with that of the running server.
type upgradeWatcher struct {
	// Binary returns the path of the program postgres, which a major upgrade changes.
	Binary func() string
	// Running returns the server_version_num of the running server, or zero if it does not respond.
	Running func() int

	versions proc.VersionCache
}

// registerMinorUpgrade adds the service that reports a pending upgrade, and the route InstalledPath.
func registerMinorUpgrade(host *feature.Host) {
	w := &upgradeWatcher{
		Binary:  func() string { return host.Postgres.Program("postgres") },
		Running: func() int { return runningVersion(host.Status().Server) },
	}
	host.AddService(feature.Service{
		Name: "installed PostgreSQL version",
		Run: func(ctx context.Context, env feature.Env) error {
			for env.Tick(ctx, checkInterval) {
				env.Problems.Set("version", w.check(ctx, env.Member.State())...)
			}
			return nil
		},
	})
	feature.Get(api.InstalledPath, api.Public, func(ctx context.Context) api.Installed {
		return api.Installed{Version: w.installedVersion(ctx)}
	}).Mount(host)
}

// runningVersion returns zero unless the server has reported its version. A server that rejects the agent has no start
// time, and its files give only the major version.
func runningVersion(server api.ServerState) int {
	if !server.Responding || server.StartTime.IsZero() {
		return 0
	}
	return server.Version
}

// check ignores another major version, which a restart cannot apply, and an older binary.
func (w *upgradeWatcher) check(ctx context.Context, member feature.State) []problem.Problem {
	running := w.Running()
	if running == 0 {
		return nil
	}
	installed := w.installedVersion(ctx)
	if installed <= running || installed/10000 != running/10000 {
		return nil
	}
	p := Codes().New(PendingUpgrade, "PostgreSQL %d.%d is installed, but %d.%d is still running",
		installed/10000, installed%10000, running/10000, running%10000)
	return []problem.Problem{
		p.WithRemedy("install it on all members, then run pghactl restart %s --rolling --upgraded", member.Scope),
	}
}

// installedVersion runs the binary only if it has changed. It returns zero if the binary is missing or fails, which is
// normal while a package is being installed.
func (w *upgradeWatcher) installedVersion(ctx context.Context) int {
	version, _ := proc.VersionNumber(w.versions.Output(ctx, w.Binary(), "--version")) // zero without a version
	return version
}

// PendingUpgrade is the code of the problem that this package reports.
const PendingUpgrade problem.Code = "pending_upgrade"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: PendingUpgrade, Severity: problem.Info, Title: "a minor upgrade of PostgreSQL is pending",
		Explanation: "A newer minor version of PostgreSQL is installed, but the server still runs the old one.",
		Action:      "Install it on all members, then run `pghactl restart --rolling --upgraded`.",
	}}
}
