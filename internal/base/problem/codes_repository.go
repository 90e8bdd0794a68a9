package problem

// Codes that concern the safety of a backup repository.
const (
	ArchivingWithheld Code = "archiving_withheld"
	WALDropped        Code = "wal_dropped"
	BackupNeeded      Code = "backup_needed"
)

func repositoryCatalog() Catalog {
	return Catalog{
		{
			Code: ArchivingWithheld, Severity: Warning, Title: "archiving is suspended to protect another cluster",
			Explanation: "The cluster was restored or copied from another one, or another cluster took the newest " +
				"backup in its repository. Two clusters in one repository corrupt each other's restores, so pgha " +
				"empties `archive_command` and takes no backups. WAL accumulates until `pgha.backup.drop_wal_below` " +
				"is reached. With a hand-written command, there is no such limit by default.",
			Action: "Give a copy its own stanza or prefix, or turn archiving off. If this cluster replaces the other " +
				"one, run `pghactl backup adopt`.",
		},
		{
			Code: WALDropped, Severity: Critical, Title: "unarchived WAL was dropped",
			Explanation: "Archiving was stalled until the WAL volume was nearly full, so the oldest unarchived segments " +
				"were dropped to keep PostgreSQL running. No commit is lost, but recovery from an existing backup stops " +
				"at the gap.",
			Action: "Fix archiving. With `pgha.backup`, a full backup then starts automatically; otherwise take one " +
				"from the primary. The problem clears when that backup has finished.",
		},
		{
			Code: BackupNeeded, Severity: Warning, Title: "no backup since a point-in-time recovery",
			Explanation: "The cluster was recovered to an earlier point and archives with a hand-written command. " +
				"pgBackRest restores its newest backup by default, which may belong to the discarded history. " +
				"PostgreSQL does not start from such a backup.",
			Action: "Take a full backup. With `pgha.backup`, pgha does that automatically.",
		},
	}
}
