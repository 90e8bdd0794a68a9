package backup

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	BackupFailed              problem.Code = "backup_failed"
	BackupNeeded              problem.Code = "backup_needed"
	BackupJobPostponed        problem.Code = "backup_job_postponed"
	BackupToolMissing         problem.Code = "backup_tool_missing"
	BackupRestartRequired     problem.Code = "backup_restart_required"
	BackupRepositoryUnusable  problem.Code = "backup_repository_unusable"
	BackupRepositoryNotShared problem.Code = "backup_repository_not_shared"
	BackupExpiryFailed        problem.Code = "backup_expiry_failed"
	BackupSettingsUnsaved     problem.Code = "backup_settings_unsaved"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: BackupNeeded, Severity: problem.Warning, Title: "no recent backup",
		Explanation: "No backup has followed a point-in-time recovery, so pgBackRest may restore one of the " +
			"discarded history, from which PostgreSQL does not start. `pghactl doctor` also reports eight days " +
			"without a backup.",
		Action: "Take a full backup. With `pgha.backup`, run `pghactl backup now`, and check the " +
			"schedule.",
	}, {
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
		Explanation: "`pgha.backup` needs a tool that this member lacks. While the member is the leader, no " +
			"WAL is archived and `pg_wal` grows. Without `pgha-dump`, only dumps fail, and the severity is " +
			"warning.",
		Action: "Install the tool in a directory in the agent's `PATH`. The problem clears within a " +
			"minute.",
	}, {
		Code: BackupRestartRequired, Severity: problem.Warning, Title: "backups wait for a restart of PostgreSQL",
		Explanation: "`pgha.backup` was added to a running cluster, and `archive_mode` changes only at a restart.",
		Action:      "Run `pghactl restart --pending`. The first backup then starts automatically.",
	}, {
		Code: BackupRepositoryUnusable, Severity: problem.Warning, Title: "could not access the backup repository",
		Explanation: "This member could not initialize, list or write to a repository or the destination of " +
			"dumps, and retries. pgha does not restore from a repository whose WAL it cannot list. One that " +
			"had backups and is empty now is not initialized again, because it may not be mounted.",
		Action: "Check the location, its free space and permissions, and the credentials in the agent's " +
			"environment. If you have emptied the repository, run `pghactl backup adopt`.",
	}, {
		Code: BackupRepositoryNotShared, Severity: problem.Warning, Title: "backup repository is not shared",
		Explanation: "This member finds other files in the repository than the leader does, because the storage " +
			"is not mounted, or each host has a local directory of that name. As the leader, it could not " +
			"continue the archive.",
		Action: "Mount the same network storage at that path on every member, or name a bucket in `pgha.backup`.",
	}, {
		Code: BackupExpiryFailed, Severity: problem.Warning, Title: "expired backups were not removed",
		Explanation: "Old backups or dumps could not be deleted, so their storage keeps growing.",
		Action: "Allow deletions there, or delete the unreadable backup that the message names. The " +
			"problem clears after this member's next backup or dump.",
	}}
}
