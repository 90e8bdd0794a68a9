package backup

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	BackupFailed               problem.Code = "backup_failed"
	BackupJobPostponed         problem.Code = "backup_job_postponed"
	BackupToolMissing          problem.Code = "backup_tool_missing"
	BackupRestartRequired      problem.Code = "backup_restart_required"
	BackupRepositoryUnwritable problem.Code = "backup_repository_unwritable"
	BackupRepositoryUnusable   problem.Code = "backup_repository_unusable"
	BackupRepositoryNotShared  problem.Code = "backup_repository_not_shared"
	BackupWindowBroken         problem.Code = "backup_window_broken"
	BackupWindowUnknown        problem.Code = "backup_window_unknown"
	BackupExpiryFailed         problem.Code = "backup_expiry_failed"
	BackupSettingsUnsaved      problem.Code = "backup_settings_unsaved"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: BackupFailed, Severity: problem.Warning, Title: "backup job failed",
		Explanation: "The last backup, dump or test restore failed. Earlier backups and WAL archiving are not affected.",
		Action: "Fix the cause in the summary. `pghactl backup list` shows the next attempt, and `pghactl backup now` " +
			"takes a backup immediately.",
	}, {
		Code: BackupJobPostponed, Severity: problem.Info, Title: "no disk space for a test restore",
		Explanation: "A test restore is due, but no member has the disk space for a second copy of the data. Backups " +
			"continue. The leader checks again every ten minutes.",
		Action: "Enlarge the volume of one member's state directory, or remove `pgha.backup.verify`.",
	}, {
		Code: BackupSettingsUnsaved, Severity: problem.Warning, Title: "the settings are not saved with the backups",
		Explanation: "After the loss of all hosts, `pgha-agent init --restore` would bring back older settings, or " +
			"none. The data is not affected.",
		Action: "Fix the cause in the summary. Until then, keep the output of `pghactl show-config`.",
	}, {
		Code: BackupToolMissing, Severity: problem.Critical, Title: "backup tool is not installed",
		Explanation: "`pgha.backup` names a tool that this member lacks. While the member is the leader, no WAL is " +
			"archived and `pg_wal` grows.",
		Action: "Install the tool in a directory in the agent's `PATH`. The problem clears within seconds.",
	}, {
		Code: BackupRestartRequired, Severity: problem.Warning, Title: "backups wait for a restart of PostgreSQL",
		Explanation: "`pgha.backup` was added to a running cluster, and `archive_mode` changes only at a restart.",
		Action:      "Run `pghactl restart --pending`. The first backup then starts automatically.",
	}, {
		Code: BackupRepositoryUnwritable, Severity: problem.Warning, Title: "backup repository is not writable",
		Explanation: "Every member that may become the leader tests its write access when its agent starts and when " +
			"`pgha.backup` changes, and the leader also while archiving fails. This member failed the test, and repeats " +
			"it every few seconds. The leader attempts backups regardless.",
		Action: "If the repository is full, enlarge it or lower the retention. Otherwise check the location, the " +
			"credentials in the agent's environment, and the permissions of the directory or bucket.",
	}, {
		Code: BackupRepositoryUnusable, Severity: problem.Warning, Title: "backup repository cannot be used",
		Explanation: "The leader could not initialize or list a repository, so it starts no backups. A repository " +
			"that had backups and is empty now is not initialized again, because it may not be mounted.",
		Action: "Fix the cause in the summary. If you have emptied the repository, run `pghactl backup adopt`. If it " +
			"belongs to another database system, choose another location or stanza.",
	}, {
		Code: BackupRepositoryNotShared, Severity: problem.Warning, Title: "backup repository is not shared",
		Explanation: "This member finds other files in the repository than the leader does, because the storage " +
			"is not mounted, or each host has a local directory of that name. As the leader, it could not " +
			"continue the archive.",
		Action: "Mount the same network storage at that path on every member, or name a bucket in `pgha.backup`.",
	}, {
		Code: BackupWindowBroken, Severity: problem.Critical, Title: "WAL archive has a gap after the last backup",
		Explanation: "A WAL segment is missing from the repository. Commits after it cannot be restored until a " +
			"new backup is complete. The same applies if the history file of the current timeline is lost.",
		Action: "After a lost segment, the leader starts a full backup automatically; find out what removed it. After a lost " +
			"history file, run `pghactl switchover` and `pghactl backup now`.",
	}, {
		Code: BackupWindowUnknown, Severity: problem.Warning, Title: "archived WAL cannot be listed",
		Explanation: "The leader can list the backups of a repository, but not its WAL. Archiving and backups continue. " +
			"Gaps are not detected, and pgha does not restore from this repository.",
		Action: "Fix the cause in the summary. If it began with a new version of the backup tool, upgrade pgha, and " +
			"meanwhile restore with the tool itself.",
	}, {
		Code: BackupExpiryFailed, Severity: problem.Warning, Title: "expired backups were not removed",
		Explanation: "The retention could not be applied after a backup or a change, so the repository keeps growing.",
		Action: "Allow the backup tool to delete files, or delete the unreadable backup that the message names. " +
			"The problem clears after this member's next backup.",
	}}
}
