package setup

import (
	"cmp"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/config"
)

// The role and the database that the bootstrap creates.
const (
	adminUser   = "admin"
	appDatabase = "app"
)

// connection holds the connection strings for one purpose. They contain no password.
type connection struct {
	Libpq string `json:"libpq"`
	JDBC  string `json:"jdbc"`
}

// clientHosts returns the first hosts of the cluster, and this one if it has joined later.
func (p *plan) clientHosts() []string {
	if p.runsEtcd() {
		return p.Hosts
	}
	return append(slices.Clone(p.Hosts), p.Address)
}

// savedFailoverTimeout returns pgha.failover_timeout from the settings that the agent has saved, or zero.
func savedFailoverTimeout(stateDir string) time.Duration {
	text, err := fsutil.ReadSmall(filepath.Join(stateDir, config.SavedDynamicFile), fsutil.SmallFileMax)
	if err != nil {
		return 0
	}
	settings, _, err := config.ParseDynamic(text)
	if err != nil {
		return 0
	}
	return settings.FailoverTimeout
}

// userTimeout returns tcp_user_timeout. It must outlast a pause of the host that causes no failover, and the wait for
// the client's next packet. After a pause of 2 s, that is a retransmission at about 3.4 s, because TCP doubles its
// interval, or the third keepalive. A client of a pooler can afford a fourth, because the proxy detects a failover for
// it.
func (p *plan) userTimeout() time.Duration {
	failover := cmp.Or(p.failoverTimeout, config.DefaultFailoverTimeout)
	if p.Pooler {
		return max(time.Second, failover*7/5)
	}
	return max(time.Second, failover*6/5)
}

// connections returns the strings for writes and for reads.
//
// A lost host sends no reset. tcp_user_timeout limits both the connection attempt and the wait for an acknowledgment,
// and keepalives cover the wait for a result. The kernel responds to all of these, so they do not end a long statement
// or a pause of the pooler, unless the client is blocked from sending for that long.
func (p *plan) connections() (write, read connection) {
	timeouts := fmt.Sprintf("&connect_timeout=2&tcp_user_timeout=%d&keepalives_idle=1&keepalives_interval=1",
		p.userTimeout().Milliseconds())
	build := func(port int, libpq, jdbc string) connection {
		target := strings.Join(endpoints(p.clientHosts(), port), ",") + "/" + appDatabase +
			"?sslmode=verify-full&sslrootcert=" + (&url.URL{Path: p.CAFile}).EscapedPath()
		return connection{
			Libpq: "postgresql://" + adminUser + "@" + target + timeouts + libpq,
			JDBC:  "jdbc:postgresql://" + target + "&user=" + adminUser + "&connectTimeout=1&tcpKeepAlive=true" + jdbc,
		}
	}
	if p.Pooler {
		return build(writePort, "", ""), build(readPort, "", "")
	}
	return build(p.Port, "&target_session_attrs=read-write", "&targetServerType=primary"),
		build(p.Port, "&target_session_attrs=prefer-standby", "&targetServerType=preferSecondary")
}
