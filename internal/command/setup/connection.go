package setup

import (
	"cmp"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/config"
)

// connection holds the connection strings for one purpose. They contain no password.
type connection struct {
	// URL has one host and no parameter that a driver rejects. It is empty if no single host leads to the server.
	URL string `json:"url,omitempty"`
	// LibpqURL is URL with the timeouts by which libpq detects a lost host. It is set if the address outlives a host.
	LibpqURL string `json:"libpq_url,omitempty"`
	// Libpq and JDBC list all hosts.
	Libpq string `json:"libpq"`
	JDBC  string `json:"jdbc"`
}

// clientHosts returns the hosts of the etcd members, of the other members that are registered, and this one. It
// omits the witness.
func (p *plan) clientHosts() (hosts []string) {
	for _, host := range slices.Concat(p.Hosts, p.memberHosts, []string{p.Address}) {
		if host != p.WitnessHost && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// savedFailoverTimeout returns pgha.failover_timeout from the settings that the agent has saved, or zero.
func savedFailoverTimeout(stateDir string) time.Duration {
	text, err := readPostgresFile(filepath.Join(stateDir, config.SavedDynamicFile))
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
// interval, or the third keepalive. A client that is not connected directly can afford a fourth, because the proxy
// detects a failover for it.
func (p *plan) userTimeout(direct bool) time.Duration {
	failover := cmp.Or(p.failoverTimeout, config.DefaultDynamic().FailoverTimeout)
	if direct {
		return max(time.Second, failover*6/5)
	}
	return max(time.Second, failover*7/5)
}

// clientAddress returns the host of the strings that have only one.
func (p *plan) clientAddress() string { return cmp.Or(p.DNSName, p.VIP, p.Address) }

// connections returns the strings by their keys in the JSON output.
//
// A lost host sends no reset. tcp_user_timeout limits both the connection attempt and the wait for an acknowledgment,
// and keepalives cover the wait for a result. The kernel responds to all of these, so they do not end a long statement
// or a pause of the pooler, unless the client is blocked from sending for that long.
func (p *plan) connections() map[string]connection {
	user, _ := p.login()
	database := "/" + p.database() + "?sslmode=verify-full&sslrootcert=" + (&url.URL{Path: p.CAFile}).EscapedPath()
	build := func(port int, libpq, jdbc string) connection {
		direct, target := port == p.Port, strings.Join(endpoints(p.clientHosts(), port), ",")+database
		timeouts := fmt.Sprintf("&tcp_user_timeout=%d&keepalives_idle=1&keepalives_interval=1",
			p.userTimeout(direct).Milliseconds())
		c := connection{
			Libpq: "postgresql://" + user + "@" + target + "&connect_timeout=2" + timeouts + libpq,
			JDBC:  "jdbc:postgresql://" + target + "&user=" + user + "&connectTimeout=1&tcpKeepAlive=true" + jdbc,
		}
		if !direct {
			c.URL = "postgresql://" + user + "@" + hostPort(p.clientAddress(), port) + database
		}
		if !direct && p.clientAddress() != p.Address {
			c.LibpqURL = c.URL + timeouts
		}
		return c
	}
	all := map[string]connection{
		"direct": build(p.Port, "&target_session_attrs=read-write", "&targetServerType=primary"),
		"write":  build(primaryPort, "", ""),
		"read":   build(replicaPort, "", ""),
	}
	if p.Pooler {
		all["pool_write"], all["pool_read"] = build(writePort, "", ""), build(readPort, "", "")
	}
	return all
}

// firstConnection returns the string with which the setup ends. It survives the loss of any host.
func (p *plan) firstConnection() string {
	write := p.connections()["write"]
	if p.VIP != "" && p.DNSName == "" { // a load balancer may not exist yet
		return write.LibpqURL
	}
	return write.Libpq
}

// passwordLine returns the line of shell that follows a connection string.
func (p *plan) passwordLine() string {
	switch user, password := p.login(); {
	case p.Adopted != "":
		return "# First admit the role, in SQL: GRANT " + clientsRole + " TO ROLE"
	case password != "":
		return "export PGPASSWORD=" + password
	case p.Restore || p.hasAppRole:
		return "# The role " + user + " keeps the password that the applications have."
	}
	return "# The password is in " + p.appPasswordFile() + " on the host that created the cluster."
}

// connectionSteps returns the text about the connection strings and the roles.
func (p *plan) connectionSteps() string {
	var b strings.Builder
	step := func(text string, lines ...string) {
		fmt.Fprintf(&b, "\n%s\n\n    %s\n", text, strings.Join(lines, "\n    "))
	}
	all := p.connections()
	write := all["write"]
	user, _ := p.login()
	export := p.passwordLine()
	const first = "Connect %s to the primary, with a copy of %s. For reads, use port 5001:"
	text := "libpq and JDBC can also try all hosts (for bulk loads, remove tcp_user_timeout):"
	if write.LibpqURL == "" {
		step(fmt.Sprintf(first, "any program", p.CAFile), write.URL, export)
		text = "That string needs this host; for one that does not, add --vip or --dns-name.\n" + text
	} else {
		step(fmt.Sprintf(first, "with libpq", p.CAFile), write.LibpqURL, export)
		step("Other drivers need their own timeouts to detect a lost host, and this string:", write.URL)
	}
	step(text, write.Libpq, write.JDBC)
	if p.Pooler {
		step("Choose the pool for many short transactions without session state (for reads, port 6433):",
			all["pool_write"].Libpq)
	}
	if p.DNSName != "" {
		fmt.Fprintf(&b, "\nThe load balancer must forward TCP to all hosts, and check http://HOST:%d/primary.\n",
			healthPort)
	}
	superuser := fmt.Sprintf("su postgres -c 'psql -p %d'", p.Port)
	if user == adminUser {
		step("The superuser can log in only on a member's host:", superuser)
	} else if p.Adopted == "" {
		step("For administration, use the role admin, or the superuser on a member's host:",
			"user=admin password="+p.token.password(adminUser), superuser)
	}
	return b.String()
}
