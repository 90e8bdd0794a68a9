package problem

// Codes of automatic restarts and of volumes.
const (
	AutoRestartBlocked  Code = "auto_restart_blocked"
	AutoRestartFailed   Code = "auto_restart_failed"
	PrimaryDiskLow      Code = "primary_disk_low"
	VolumeNotExpandable Code = "volume_not_expandable"
	VolumeGrowthFailed  Code = "volume_growth_failed"
	VolumeAtLimit       Code = "volume_at_limit"
)

func maintenanceCatalog() Catalog {
	return Catalog{
		{
			Code: AutoRestartBlocked, Severity: Warning, Title: "the automatic restart is waiting",
			Explanation: "`pgha.auto_restart` is on and a restart is pending, but the cluster is paused or not healthy " +
				"enough to stop a member. The changed parameters are not in effect on all members.",
			Action: "Fix the cause that the summary names. The restart then continues automatically.",
		},
		{
			Code: AutoRestartFailed, Severity: Warning, Title: "the automatic restart has stopped",
			Explanation: "A step of the rolling restart failed, so the leader restarts no further member. It tries again " +
				"when the cluster configuration changes.",
			Action: "Correct the setting, or fix the cause and run `pghactl restart --rolling --pending`.",
		},
		{
			Code: PrimaryDiskLow, Severity: Critical, Title: "the primary is about to run out of disk space",
			Explanation: "Its data or WAL volume has less than 5% free (at least 64 MiB, at most 10 GiB), and it cannot " +
				"hand over to a standby with clearly more. PostgreSQL shuts down when the volume is full.",
			Action: "Enlarge the volume or free space. Never delete files in `pg_wal`.",
		},
		{
			Code: VolumeNotExpandable, Severity: Warning, Title: "the storage class cannot expand volumes",
			Explanation: "A larger size or autoscaling is configured, but Kubernetes refuses to resize the member's claim.",
			Action: "Set `allowVolumeExpansion: true` in the StorageClass if its driver supports that. Otherwise restore " +
				"the previous size and turn off autoscaling.",
		},
		{
			Code: VolumeGrowthFailed, Severity: Warning, Title: "a volume could not be enlarged",
			Explanation: "Kubernetes refused the new size of the member's claim, or the storage driver has not provided " +
				"it within ten minutes.",
			Action: "Check `kubectl describe pvc` and the namespace's ResourceQuota. If the driver expands only unmounted " +
				"volumes, delete the pod.",
		},
		{
			Code: VolumeAtLimit, Severity: Warning, Title: "a volume has reached the limit of autoscaling",
			Explanation: "It has less than `minFreePercentage` free, and may not grow beyond `maxCapacity`.",
			Action:      "Raise `autoscaling.maxCapacity` with `helm upgrade`, or free space.",
		},
	}
}
