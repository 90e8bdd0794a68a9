package kube

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	ProxyUnreachable   problem.Code = "proxy_unreachable"
	RolloutBlocked     problem.Code = "rollout_blocked"
	VolumeGrowthFailed problem.Code = "volume_growth_failed"
	VolumeAtLimit      problem.Code = "volume_at_limit"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: ProxyUnreachable, Severity: problem.Critical, Title: "no HAProxy pod is reachable",
		Explanation: "The leader adds a proxy to the application Service only after it has connected to the " +
			"proxy's port 7000. It cannot connect to any proxy, so applications may be unable to reach PostgreSQL.",
		Action: "Check that the proxy pods are running, and that NetworkPolicies allow connections from the " +
			"members to port 7000 of the proxies.",
	}, {
		Code: RolloutBlocked, Severity: problem.Warning, Title: "a rolling update is blocked",
		Explanation: "The new pods would use another consensus store or could not start the data, or the pods of the " +
			"bundled etcd have not been up to date and ready for ten minutes.",
		Action: "Revert the change of the store or the image, or repair the etcd pod.",
	}, {
		Code: VolumeGrowthFailed, Severity: problem.Warning, Title: "a volume could not be enlarged",
		Explanation: "Kubernetes refused the new size of the member's claim, or the storage driver has not " +
			"provided it within ten minutes.",
		Action: "Check `kubectl describe pvc`, the namespace's ResourceQuota, and `allowVolumeExpansion` " +
			"in the StorageClass. If the driver expands only unmounted volumes, delete the pod.",
	}, {
		Code: VolumeAtLimit, Severity: problem.Warning, Title: "a volume has reached the limit of autoscaling",
		Explanation: "It has less than `minFreePercentage` free, and may not grow beyond `maxCapacity`.",
		Action:      "Raise `autoscaling.maxCapacity` with `helm upgrade`, or free space.",
	}}
}
