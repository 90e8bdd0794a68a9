package problem

// Codes of major upgrades.
const (
	MemberKept Code = "member_kept"
)

func upgradeCatalog() Catalog {
	return Catalog{
		{
			Code: MemberKept, Severity: Warning, Title: "major upgrade awaits a decision",
			Explanation: "This standby keeps the data of the previous major version, so that the upgrade can be reverted. " +
				"Its server is stopped, and the cluster has one standby less.",
			Action: "Run `pghactl upgrade finish` if the new version works. `pghactl upgrade revert` returns to the old " +
				"version and discards all commits since the upgrade.",
		},
	}
}
