package setup

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// postmaster is a running server, as its lock file describes it.
type postmaster struct {
	pid, port, socketDir, binDir string
}

// findPostmaster returns the server that runs in dataDir, and false if there is none that belongs to owner.
func findPostmaster(dataDir string, owner *syscall.Credential) (postmaster, bool) {
	lock, _ := hostdir.ReadPostgresFile(filepath.Join(dataDir, "postmaster.pid"))
	options, _ := hostdir.ReadPostgresFile(filepath.Join(dataDir, "postmaster.opts"))
	lines := strings.Split(string(lock), "\n")
	pid, err := strconv.Atoi(lines[0])
	var process syscall.Stat_t
	if err != nil || len(lines) < 5 || syscall.Stat(fmt.Sprint("/proc/", pid), &process) != nil ||
		process.Uid != owner.Uid {
		return postmaster{}, false
	}
	program, _, _ := strings.Cut(strings.TrimSpace(string(options)), ` "`)
	return postmaster{pid: lines[0], port: lines[3], socketDir: lines[4], binDir: filepath.Dir(program)}, true
}

// psql runs a script as the superuser, with the credentials that the agent will have: none but the system user.
func (m postmaster) psql(ctx context.Context, database, script string) ([]byte, error) {
	target, err := conf.RenderConnInfo(map[string]string{
		"host": m.socketDir, "port": m.port, "dbname": database, "user": "postgres", "passfile": "/nonexistent",
		// The owner of a database can set defaults for its sessions.
		"options": "-c search_path=pg_catalog -c role=none -c synchronous_commit=local -c statement_timeout=0 " +
			"-c default_transaction_read_only=off",
	})
	if err != nil {
		return nil, err
	}
	out, err := runWithInput(ctx, strings.NewReader(script), "runuser", "-u", "postgres", "--",
		filepath.Join(m.binDir, "psql"), "-XAtqw", "-v", "ON_ERROR_STOP=1", "-d", target)
	return []byte(out), err
}

func (m postmaster) queryJSON(ctx context.Context, database, query string, into any) error {
	out, err := m.psql(ctx, database, query)
	if err != nil {
		return fmt.Errorf("could not inspect the database %s: %w", database, err)
	}
	return json.Unmarshal(out, into)
}
