package problem

// Codes of point-in-time recovery.
const (
	MemberRestoring Code = "member_restoring"
	RestorePaused   Code = "restore_paused"
)

func restoreCatalog() Catalog {
	return Catalog{
		{
			Code: MemberRestoring, Severity: Warning, Title: "member is being restored",
			Explanation: "The member is out of service for point-in-time recovery. It cannot become the leader, confirm " +
				"commits or serve as a replica.",
			Action: "Follow the progress with `pghactl restore status --wait`.",
		},
		{
			Code: RestorePaused, Severity: Warning, Title: "restore awaits a decision",
			Explanation: "The restored member is paused at the recovery target and can be queried directly. It stays out " +
				"of service until the restore is accepted or abandoned.",
			Action: "Run `pghactl restore accept` to discard the commits after the target, or `pghactl restore abandon` " +
				"to make the member a standby again.",
		},
	}
}
