package problem

// Codes of point-in-time recovery.
const (
	RestorePaused Code = "restore_paused"
)

func restoreCatalog() Catalog {
	return Catalog{
		{
			Code: RestorePaused, Severity: Warning, Title: "restore awaits a decision",
			Explanation: "The restored member is paused at the recovery target and can be queried directly. It stays out " +
				"of service until the restore is accepted or abandoned.",
			Action: "Run `pghactl restore accept` to discard the commits after the target, or `pghactl restore abandon` " +
				"to make the member a standby again.",
		},
	}
}
