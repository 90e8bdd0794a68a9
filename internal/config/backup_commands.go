package config

import (
	"maps"
	"path/filepath"
	"regexp"
	"strings"
)

// BackupDir returns the directory for the backup tool's generated configuration, locks and spool files.
func BackupDir(stateDir string) string { return filepath.Join(stateDir, "backup") }

// ArchiveCommand returns the archive_command for the configured tool, or "" if there is none. dir is the member's
// BackupDir.
func (b Backup) ArchiveCommand(dir, scope string) string {
	switch {
	case b.PgBackRest != nil:
		// PostgreSQL archives a new timeline's history first. In the background, it would follow all older segments.
		return "case %f in *.history) export PGBACKREST_ARCHIVE_ASYNC=n;; esac; " + b.PgBackRest.command(dir, scope) +
			" archive-push %p"
	case b.WALG != nil:
		return b.WALG.command() + " wal-push %p"
	}
	return ""
}

// RestoreCommand returns the restore_command for a server that runs in dataDir, or "" if no tool is configured.
func (b Backup) RestoreCommand(dir, scope, dataDir string) string {
	switch {
	case b.PgBackRest != nil:
		// A standby requests a missing file whenever it changes its upstream, and prefetching would delay that.
		return b.PgBackRest.command(dir, scope) + " " + commandWord("--pg1-path="+dataDir) +
			" --no-archive-async archive-get %f %p"
	case b.WALG != nil:
		// A concurrency of 1 turns prefetching off. In pg_wal, prefetched files would disturb pg_rewind. Anywhere else,
		// wal-fetch fails unless it can rename them into pg_wal, which may be on another file system.
		return b.WALG.command("WALG_DOWNLOAD_CONCURRENCY=1") + " wal-fetch %f %p"
	}
	return ""
}

// PrefetchCommand is like Backup.RestoreCommand for a server that replays much WAL. The next files are fetched into
// spool in parallel. The locks are there too, because archiving uses the same one.
func (p PgBackRest) PrefetchCommand(dir, scope, dataDir, spool string) string {
	return strings.Join([]string{
		p.command(dir, scope), commandWord("--pg1-path=" + dataDir), commandWord("--spool-path=" + spool),
		commandWord("--lock-path=" + spool), "--archive-async archive-get %f %p",
	}, " ")
}

func (p PgBackRest) command(dir, scope string) string {
	return "pgbackrest " + commandWord("--config-path="+dir) + " --stanza=" + p.StanzaFor(scope)
}

// Variables returns the environment variables for every call of WAL-G, as NAME=value.
func (w WALG) Variables() []string {
	env := map[string]string{"WALG_PREVENT_WAL_OVERWRITE": "true"}
	maps.Copy(env, w.Env)
	var list []string
	for _, name := range sortedKeys(env) {
		list = append(list, name+"="+env[name])
	}
	return list
}

// command returns the start of a shell command. The overrides, each NAME=value, take precedence over Variables.
func (w WALG) command(overrides ...string) string {
	var b strings.Builder
	for _, variable := range append(w.Variables(), overrides...) {
		name, value, _ := strings.Cut(variable, "=")
		b.WriteString(name + "=" + commandWord(value) + " ")
	}
	return b.String() + "wal-g"
}

// commandWord quotes a word for the shell, and escapes the percent signs that PostgreSQL would expand.
func commandWord(word string) string {
	if regexp.MustCompile(`^[A-Za-z0-9_/.:=,@+-]+$`).MatchString(word) {
		return word
	}
	return "'" + strings.NewReplacer("'", `'\''`, "%", "%%").Replace(word) + "'"
}

// backup adds the parameters for WAL archiving. The user's restore_command and archive_timeout take precedence.
func (m *merger) backup(e *EffectivePostgres, local *Config, b Backup) {
	if !b.Archives() {
		return
	}
	all := []map[string]string{e.Parameters}
	for _, role := range []ServerRole{RolePrimary, RoleReplica, RoleStandbyLeader} {
		all = append(all, e.byRole[role].Parameters)
	}
	for _, parameters := range all {
		for _, name := range []string{"archive_command", "archive_library", "archive_mode"} {
			if value, given := parameters[name]; given && (name != "archive_mode" || value != "on") {
				m.ignore("postgresql.parameters."+name, backupPath+" controls WAL archiving")
				delete(parameters, name)
			}
		}
	}
	dir := BackupDir(local.Pgha.StateDir)
	e.Parameters["archive_mode"], e.Parameters["archive_command"] = "on", b.ArchiveCommand(dir, local.Scope)
	if e.Parameters["archive_timeout"] == "" { // limits the loss if all members are destroyed
		e.Parameters["archive_timeout"] = "60s"
	}
	if _, given := e.RecoveryConf["restore_command"]; !given {
		e.RecoveryConf["restore_command"] = b.RestoreCommand(dir, local.Scope, local.PostgreSQL.DataDir)
	}
}
