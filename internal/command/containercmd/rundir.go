package containercmd

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
)

func (im *image) checkRunDir(file config.Given) error {
	used := strings.Contains(file.Text("postgresql.parameters.unix_socket_directories"), im.runDir)
	if used && !isWritable(im.runDir) {
		return fmt.Errorf("PostgreSQL's socket directory %s is not writable: "+
			"a --read-only container needs --tmpfs %[1]s --tmpfs /tmp", im.runDir)
	}
	return nil
}

// prepareRunDir writes the files that last as long as the container.
func (im *image) prepareRunDir(m *container.Member) {
	// This file is for psql in the container. The agent and its child processes use their own.
	passwords := m.Env["PGPASSFILE"]
	delete(m.Env, "PGPASSFILE")
	if passwords != "" && m.SuperuserPassword != "" {
		escape := strings.NewReplacer(`\`, `\\`, ":", `\:`).Replace
		line := "*:*:*:" + escape(m.Superuser) + ":" + escape(m.SuperuserPassword) + "\n"
		if err := os.WriteFile(passwords, []byte(line), 0o600); err != nil {
			im.logf("WARNING", "could not write %s: %v; psql in this container will prompt for a password", passwords, err)
		}
	}
	if !isWritable(im.runDir) {
		return
	}
	// pg_hba.conf can refer to the members' roles as @/run/postgresql/member-roles.
	if err := os.WriteFile(filepath.Join(im.runDir, "member-roles"), memberRoles(m), 0o600); err != nil {
		im.logf("WARNING", "could not list the members' roles for pg_hba.conf: %v", err)
	}
	// pgBackRest's default configuration links here, so that pgbackrest info finds the repositories of pgha.backup.
	link := filepath.Join(im.runDir, "pgbackrest.conf")
	_ = os.Remove(link) // Symlink reports a link that remains
	if err := os.Symlink(filepath.Join(m.StateDir, "backup", "pgbackrest.conf"), link); err != nil {
		im.logf("WARNING", "could not link pgBackRest's configuration: %v", err)
	}
	removeStaleSockets(im.runDir)
}

func memberRoles(m *container.Member) (text []byte) {
	for _, role := range []string{m.Superuser, m.ReplicationRole} {
		if role != "" {
			text = append(text, `"`+strings.ReplaceAll(role, `"`, `""`)+"\"\n"...)
		}
	}
	return text
}

// removeStaleSockets removes the sockets and lock files of a killed container. PostgreSQL would mistake the process IDs
// in them for running servers.
func removeStaleSockets(dir string) {
	locks, _ := filepath.Glob(filepath.Join(dir, ".s.PGSQL.*.lock")) // the pattern is valid
	dialer := net.Dialer{Timeout: 3 * time.Second}
	for _, lock := range locks {
		socket := strings.TrimSuffix(lock, ".lock")
		if conn, err := dialer.DialContext(context.Background(), "unix", socket); err == nil {
			_ = conn.Close()
			continue
		}
		_ = os.Remove(socket) // PostgreSQL reports a file that remains
		_ = os.Remove(lock)
	}
}
