package config

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// derivedGUCs returns the parameters that are derived from other settings and cannot be set (C-170 to C-172).
func derivedGUCs() []string { return []string{"listen_addresses", "port", "cluster_name"} }

// forbiddenGUCs returns the parameters that would point the server away from the files that pgha manages.
func forbiddenGUCs() []string { return []string{"data_directory", "config_file"} }

// isControlled reports whether a parameter comes only from /config or is derived from other settings.
func isControlled(name string) bool {
	return name == "wal_keep_segments" || slices.Contains(derivedGUCs(), name) ||
		slices.ContainsFunc(pgoptions.SharedSettings(), func(s pgoptions.Shared) bool { return s.Name == name })
}

// keptSegments converts wal_keep_segments, which PostgreSQL 13 replaced, to a value of wal_keep_size. It returns "" for
// an invalid value.
func keptSegments(given string) string {
	const segmentMB = 16
	n, err := strconv.ParseInt(given, 10, 32)
	if err != nil || n < 1 {
		return ""
	}
	return strconv.FormatInt(n*segmentMB, 10) + "MB"
}

// recoveryGUCs returns the settings that may appear in parameters as well as in recovery_conf (C-089).
func recoveryGUCs() []string {
	return []string{
		"restore_command", "archive_cleanup_command", "recovery_end_command", "recovery_min_apply_delay",
		"promote_trigger_file", "trigger_file",
	}
}

// ownedRecovery reports whether only the agent may set a recovery parameter.
func ownedRecovery(name string) bool {
	selectsUpstream := name == "primary_conninfo" || name == "primary_slot_name"
	return selectsUpstream || name == "standby_mode" || strings.HasPrefix(name, "recovery_target")
}
