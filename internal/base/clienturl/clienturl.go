// Package clienturl has the parameters with which the applications' connection strings detect a lost host, which sends
// no reset. See docs/how-to/connect.md.
package clienturl

import (
	"fmt"
	"time"
)

// JDBCSeconds is how long the JDBC driver waits for a response. It cannot tune TCP's keepalives, so this also limits
// each statement. It outlasts the default pause of a pooler.
const JDBCSeconds = 35

// ConnectSeconds is how long libpq waits for a new connection to a single host. A proxy holds one for 30 while there is
// no server.
const ConnectSeconds = 35

// JDBC returns the parameters for the JDBC driver.
func JDBC() string {
	return fmt.Sprintf("connectTimeout=1&socketTimeout=%d&tcpKeepAlive=true", JDBCSeconds)
}

// Route describes how a client reaches the server.
type Route struct {
	// FailoverTimeout is pgha.failover_timeout.
	FailoverTimeout time.Duration
	// Direct is true without a proxy, and ManyHosts if the string has other hosts to try.
	Direct, ManyHosts bool
}

// UserTimeout returns tcp_user_timeout. It must outlast a pause of the host that causes no failover, and the wait for
// the client's next packet. After a pause of 2 s, that is a retransmission at about 3.4 s, because TCP doubles its
// interval, or the third keepalive. A client that is not connected directly can afford a fourth, because the proxy
// detects a failover for it.
func (r Route) UserTimeout() time.Duration {
	if r.Direct {
		return max(time.Second, r.FailoverTimeout*6/5)
	}
	return max(time.Second, r.FailoverTimeout*7/5)
}

// Libpq returns the parameters for libpq.
//
// tcp_user_timeout limits both the connection attempt and the wait for an acknowledgment, and keepalives cover the wait
// for a result. The kernel responds to all of these, so they do not end a long statement or a pause of the pooler,
// unless the client is blocked from sending for that long.
func (r Route) Libpq() string {
	connect := ConnectSeconds
	if r.ManyHosts {
		connect = 2
	}
	return fmt.Sprintf("connect_timeout=%d&tcp_user_timeout=%d&keepalives_idle=1&keepalives_interval=1",
		connect, r.UserTimeout().Milliseconds())
}
