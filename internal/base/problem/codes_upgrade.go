package problem

// Codes of major upgrades.
const (
	MemberUpgrading Code = "member_upgrading"
	MemberOutdated  Code = "member_outdated"
)

func upgradeCatalog() Catalog {
	return Catalog{
		{
			Code: MemberUpgrading, Severity: Warning, Title: "major upgrade in progress",
			Explanation: "The member has stopped PostgreSQL and is running pg_upgrade, or is completing its data " +
				"directory afterwards. If it is the leader, the cluster accepts no writes meanwhile.",
			Action: "Follow the progress with `pghactl operations list`. Canceling the operation before the commit " +
				"returns to the old version.",
		},
		{
			Code: MemberOutdated, Severity: Warning, Title: "member has data of the previous major version",
			Explanation: "The cluster was upgraded. This member cannot lead or serve reads until it has been cloned " +
				"again. Members are cloned one at a time.",
			Action: "Wait. If `pghactl why` shows that it waits for a member that cannot be repaired, run `pghactl reinit`.",
		},
	}
}
