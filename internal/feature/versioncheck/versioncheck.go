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
	host.AddTask(feature.Task{
		Name: "check program versions", Interval: versionInterval,
		Run: func(ctx context.Context, env feature.Env) error {
			server := cache.Output(ctx, env.Postgres.Program("postgres"), "--version")
			found := Local(ctx, &cache, server, env.Settings().Effective)
			if host.REST.HasLocalBalancer() {
				output := cache.Output(ctx, FindDaemon("haproxy"), "-v")
				found = append(found, versions.Found{Program: versions.HAProxy, Version: output})
			}
			env.Problems.Set("versions", versions.Check(found...)...)
			return nil
		},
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
