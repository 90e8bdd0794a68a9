package postgres

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// instance holds what all parts of a Server share: the options, the data directory and the programs.
type instance struct {
	// Data is the data directory of the server.
	Data *datadir.Dir

	opt    Options // without the fields that Reconfigure changes
	now    atomic.Pointer[Options]
	krbSrv atomic.Pointer[string] // from the last ConfigSpec
	log    *zap.Logger
	runner proc.Runner
}

func (in *instance) statusPath(name string) string {
	return in.Data.Path("pg_wal", "archive_status", name)
}

// removeRoleFiles removes the signal and PID files that were copied from another server.
func (in *instance) removeRoleFiles() error {
	for _, name := range []string{"recovery.signal", "standby.signal", "postmaster.pid", "promote"} {
		if err := os.RemoveAll(in.Data.Path(name)); err != nil {
			return err
		}
	}
	return nil
}

// validOptions returns the user's options that the program supports, and logs the rest. Configuration validation
// rejects most invalid options earlier, but not those from /config or those that only this version lacks.
func (in *instance) validOptions(p pgoptions.Program, options []Option, major int) []Option {
	out := p.Filter(options, major)
	for _, r := range append(out.Dropped, out.Refused...) {
		in.log.Warn(
			"ignoring an unsupported initdb, pg_basebackup or pg_rewind option; remove it from the configuration",
			zap.String("program", p.Name),
			zap.String("option", r.Name),
			zap.String("value", r.Value),
			zap.String("reason", r.Why),
		)
	}
	return out.Pass
}

// programMajor returns the major version of a PostgreSQL program.
func (in *instance) programMajor(ctx context.Context, name string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, proc.VersionTimeout)
	defer cancel()
	out, err := in.runner.Run(ctx, proc.Cmd{Name: name, Path: in.bin(name), Args: []string{"--version"}})
	if err != nil {
		return 0, err
	}
	major, err := proc.ParseVersion(out)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", name, err)
	}
	return major, nil
}

func (in *instance) hbaFile() string { return filepath.Join(in.opt.ConfigDir, "pg_hba.conf") }

// major returns the major version of the data directory, or 0 if there is no data.
func (in *instance) major() int {
	v, _ := in.Data.MajorVersion()
	return v
}

// MatchingMajor returns the major version of the binaries, and an error if it differs from that of the data. The
// binaries may have been replaced since the server started.
func (in *instance) MatchingMajor(ctx context.Context) (int, error) {
	data, err := in.Data.MajorVersion()
	if err != nil {
		return 0, err
	}
	major, err := in.programMajor(ctx, "postgres")
	if err == nil && major != data {
		err = fmt.Errorf("%w: it requires PostgreSQL %d, but %s is version %d: point postgresql.bin_dir at version "+
			"%d, or run pg_upgrade",
			datadir.ErrWrongState, data, in.bin("postgres"), major, data)
	}
	return major, err
}

func (in *instance) mainFile() string {
	return filepath.Join(in.opt.ConfigDir, in.opt.ConfigBaseName+".conf")
}

// krbSrvName returns the Kerberos service name for connections to other servers, or "" for libpq's default.
func (in *instance) krbSrvName() string {
	if name := in.krbSrv.Load(); name != nil && *name != "" {
		return *name
	}
	return in.opt.KrbSrvName
}

// Options returns the current options, with defaults applied.
func (in *instance) Options() Options { return *in.now.Load() }

// bin returns the path of a PostgreSQL program, given its standard name.
func (in *instance) bin(name string) string {
	now := in.now.Load()
	if n := now.BinNames[name]; n != "" {
		name = n
	}
	if now.BinDir == "" || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(now.BinDir, name)
}

// ListensOn returns the addresses and port that the running server was started with, or zero values if they are
// unknown. For a manually started server, only the first address is known. The configuration may have changed since.
func (in *instance) ListensOn() (hosts []string, port string) {
	pm, err := in.Data.ReadPIDFile()
	if err != nil {
		return nil, ""
	}
	started, _ := os.ReadFile(in.Data.Path("postmaster.opts")) // each argument is in double quotes
	hosts, _ = ParseListenArgs(strings.Split(string(started), `"`))
	if len(hosts) == 0 {
		hosts = []string{pm.Host}
	}
	return hosts, pm.Port
}

// SaveState durably writes one of the agent's files in the state directory. Empty content removes the file.
func (in *instance) SaveState(name string, content []byte) error {
	return in.Data.SaveState(name, content)
}

// serverEnvironment returns the environment of the postmaster.
func (in *instance) serverEnvironment() []string {
	env := append(proc.Environment(), "PGDATA="+in.opt.DataDir) // pg_ctl sets it, so archive_command may rely on it
	if n := os.Getenv("PG_MALLOC_ARENA_MAX"); n != "" {         // for the server only, as in Patroni
		env = append(slices.DeleteFunc(env, func(e string) bool { return strings.HasPrefix(e, "MALLOC_ARENA_MAX=") }),
			"MALLOC_ARENA_MAX="+n)
	}
	if name := in.krbSrvName(); name != "" {
		env = append(env, "PGKRBSRVNAME="+name)
	}
	return env
}

func (in *instance) historyPath(tl pgstate.Timeline) string {
	return in.Data.Path("pg_wal", fmt.Sprintf("%08X.history", uint32(tl)))
}
