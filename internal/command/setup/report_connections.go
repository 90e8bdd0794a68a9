package setup

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/clienturl"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

// login returns the role of the connection strings, and its initial password or "" if another host has that. A restored
// cluster may have only the role admin. For an adopted cluster it returns a placeholder.
func (r report) login() (user, password string) {
	if r.host.Adopted != "" {
		return "ROLE", ""
	}
	if r.host.AppVerifier == "" && !r.app.restored {
		return profile.AdminRole, r.host.Password(profile.AdminRole)
	}
	return profile.AppRole, r.app.password
}

// database returns the database of the connection strings, or a placeholder for an adopted cluster.
func (r report) database() string {
	if r.host.Adopted != "" {
		return "DATABASE"
	}
	return profile.AppDatabase
}

// connection holds the connection strings for one purpose. They contain no password.
type connection struct {
	// URL has one host and no parameter that a driver rejects. It is empty if no single host leads to the server.
	URL string `json:"url,omitempty"`
	// LibpqURL is URL with the timeouts by which libpq detects a lost host.
	LibpqURL string `json:"libpq_url,omitempty"`
	// Libpq and JDBC list all hosts.
	Libpq string `json:"libpq"`
	JDBC  string `json:"jdbc"`
}

func (r report) route(direct, manyHosts bool) clienturl.Route {
	failover := cmp.Or(r.settings.FailoverTimeout, config.DefaultDynamic().FailoverTimeout)
	return clienturl.Route{FailoverTimeout: failover, Direct: direct, ManyHosts: manyHosts}
}

// connections returns the strings by their keys in the JSON output.
func (r report) connections() map[string]connection {
	user, _ := r.login()
	database := "/" + r.database() + "?sslmode=verify-full&sslrootcert=" + (&url.URL{Path: r.host.CAFile()}).EscapedPath()
	single := cmp.Or(r.host.DNSName, r.host.VIP, r.host.Address) // the host of the strings that have only one
	build := func(port int, libpq, jdbc string) connection {
		direct := port == r.host.Port
		target := strings.Join(hostfile.Endpoints(r.host.ClientHosts(), port), ",") + database
		c := connection{
			Libpq: "postgresql://" + user + "@" + target + "&" + r.route(direct, true).Libpq() + libpq,
			JDBC:  "jdbc:postgresql://" + target + "&user=" + user + "&" + clienturl.JDBC() + jdbc,
		}
		if !direct {
			c.URL = "postgresql://" + user + "@" + hostfile.HostPort(single, port) + database
			c.LibpqURL = c.URL + "&" + r.route(false, false).Libpq()
		}
		return c
	}
	all := map[string]connection{
		"direct": build(r.host.Port, "&target_session_attrs=read-write", "&targetServerType=primary"),
		"write":  build(hostfile.PrimaryPort, "", ""),
		"read":   build(hostfile.ReplicaPort, "", ""),
	}
	if r.host.Pooler {
		// PgBouncer before 1.21 loses prepared statements, and the other hosts of the string may have such a version.
		const unprepared = "&prepareThreshold=0"
		all["pool_write"] = build(hostfile.WritePort, "", unprepared)
		all["pool_read"] = build(hostfile.ReadPort, "", unprepared)
	}
	return all
}

// firstConnection returns the string with which the setup ends. It survives the loss of any host.
func (r report) firstConnection() string {
	write := r.connections()["write"]
	if r.host.VIP != "" && r.host.DNSName == "" { // a load balancer may not exist yet
		return write.LibpqURL
	}
	return write.Libpq
}

// passwordLine returns the comment that follows a connection string.
func (r report) passwordLine() string {
	user, password := r.login()
	switch {
	case r.host.Adopted != "":
		return "# First admit the role, in SQL: GRANT " + clientsRole + " TO ROLE"
	case password != "":
		return "# Password: " + password
	case r.host.Restored || r.app.restored:
		return "# The role " + user + " keeps the password that the applications have."
	}
	return "# The password is in " + r.host.Path(appPasswordFile) + " on the host that created the cluster."
}

// connectionSteps returns the text about the connection strings and the roles.
func (r report) connectionSteps() string {
	var b strings.Builder
	add := func(text string, lines ...string) { b.WriteString(step(text, lines...)) }
	all := r.connections()
	write := all["write"]
	user, _ := r.login()
	export := r.passwordLine()
	add(fmt.Sprintf("Connect with libpq to the primary, with a copy of %s. For reads, use port 5001:", r.host.CAFile()),
		write.LibpqURL, export)
	text := "libpq and JDBC can also try all hosts:"
	if r.host.DNSName == "" && r.host.VIP == "" {
		text = "That string needs this host; for one that does not, add --vip or --dns-name.\n" + text
	}
	add(text, write.Libpq, write.JDBC)
	lost := r.route(false, false).UserTimeout().Truncate(time.Second) + time.Second // at the next keepalive
	fmt.Fprintf(&b, "\nIf a host is lost, libpq reports an error after about %s, or %ds if a proxy holds a\n"+
		"new connection. For bulk loads, remove tcp_user_timeout.\n"+
		"JDBC reports one after %ds, also for a longer statement; for those, raise socketTimeout.\n"+
		"Other drivers need a deadline in their own settings, and the first string without the parameters\n"+
		"from connect_timeout on.\n", lost, clienturl.ConnectSeconds, clienturl.JDBCSeconds)
	if r.host.Pooler {
		add("Choose the pool for many short transactions without session state (for reads, port 6433):",
			all["pool_write"].Libpq, "# With PgBouncer before 1.21, turn off the driver's prepared statements.")
	}
	if r.host.DNSName != "" {
		fmt.Fprintf(&b, "\nThe load balancer must forward TCP to all hosts, and check http://HOST:%d/primary.\n",
			hostfile.HealthPort)
	}
	superuser := fmt.Sprintf("su postgres -c 'psql -p %d'", r.host.Port)
	if user == profile.AdminRole {
		add("The superuser can log in only on a member's host:", superuser)
	} else if r.host.Adopted == "" {
		add("For administration, use the role admin, or the superuser on a member's host:",
			"user=admin password="+r.host.Password(profile.AdminRole), superuser)
	}
	return b.String()
}
