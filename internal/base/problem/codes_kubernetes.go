package problem

// Codes of the Kubernetes integration.
const (
	ProxyUnreachable Code = "proxy_unreachable"
)

func kubernetesCatalog() Catalog {
	return Catalog{
		{
			Code: ProxyUnreachable, Severity: Critical, Title: "no HAProxy pod is reachable",
			Explanation: "The leader adds a proxy to the application Service only after it has connected to the " +
				"proxy's port 7000. It cannot connect to any proxy, so applications may be unable to reach PostgreSQL.",
			Action: "Check that the proxy pods are running, and that NetworkPolicies allow connections from the " +
				"members to port 7000 of the proxies.",
		},
	}
}
