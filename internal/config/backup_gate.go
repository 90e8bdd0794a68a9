package config

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
)

// GateScript is the file in BackupDir that the server's archive_command and restore_command run first. It fails unless
// the agent has found the repository to be this cluster's. Package ownership writes it.
const GateScript = "gate"

// Uses of the repository, as arguments of GateScript.
const (
	GateRead  = "read"
	GateWrite = "write"
)

// GateKey identifies the settings that lead to the repositories, so that a check does not apply to other settings.
func (b Backup) GateKey() string {
	var settings []byte
	if b.PgBackRest != nil {
		settings = fmt.Append(nil, b.PgBackRest.Stanza, b.PgBackRest.Include, b.PgBackRest.Global)
	} else if b.WALG != nil {
		settings = fmt.Append(nil, b.WALG.Env)
	}
	return fmt.Sprintf("%.4x", sha256.Sum256(settings))
}

// gated puts GateScript before a command, unless that is empty. A status above 125 would end a recovery.
func (b Backup) gated(dir, use, command string) string {
	if command == "" {
		return ""
	}
	script := commandWord(filepath.Join(dir, GateScript))
	return "/bin/sh " + script + " " + use + " " + b.GateKey() + " || exit 1; " + command
}

// ServerArchiveCommand is like ArchiveCommand for the member's server, which has to pass GateScript.
func (b Backup) ServerArchiveCommand(dir, scope string) string {
	return b.gated(dir, GateWrite, b.ArchiveCommand(dir, scope))
}

// serverRestoreCommand is like RestoreCommand for the member's server, which has to pass GateScript.
func (b Backup) serverRestoreCommand(local *Config) string {
	dir := BackupDir(local.Pgha.StateDir)
	return b.gated(dir, GateRead, b.RestoreCommand(dir, local.Scope, local.PostgreSQL.DataDir))
}
