//go:build integration

package settings

import (
	"context"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// Go exempts loopback addresses from the proxy variables, so the members need addresses of their own. Nothing listens at
// the proxy's address.
func TestEnvironment_ClusterIgnoresProxyAndLibpqVariables(t *testing.T) {
	t.Parallel()
	const proxy = "=http://127.0.0.1:9"
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, Env: func(string) []string {
		return []string{
			"http_proxy" + proxy, "https_proxy" + proxy, "HTTP_PROXY" + proxy, "HTTPS_PROXY" + proxy, "ALL_PROXY" + proxy,
			"NO_PROXY=localhost", "no_proxy=localhost", "PGSERVICE=missing", "PGTARGETSESSIONATTRS=read-write",
			"ETCD_NAME=other", "ETCD_INITIAL_CLUSTER_STATE=existing", "TZ=Pacific/Chatham",
		}
	}})
	s.WaitOutput("etcd: 3 of 3", "list")
	s.CheckQuorumFailover((*cluster.Member).Crash, func(m *cluster.Member, _ context.Context) error { return m.Start() })
}
