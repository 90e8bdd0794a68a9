package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/clienturl"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/profile"
)

// The roles and the database that the bootstrap creates.
const (
	appUser         = profile.AppRole
	adminUser       = profile.AdminRole
	appDatabase     = profile.AppDatabase
	appPasswordFile = "app.password"
)

// twoCopies states the guarantees of the default mode with a witness.
const twoCopies = `
The witness has no data, so there are two copies. While both servers are up, commits wait for the
standby, and a failover loses none of them. With one server left, commits continue after a few
seconds on that copy alone: they are lost with it, and there is no automatic failover until the
other has caught up. To block commits instead:

    pghactl edit-config -s synchronous_mode_strict=true
`

const strictWithWitness = `
The cluster is in strict mode. With two servers, commits block while either one is down. To let them
continue on one copy, with which they would be lost:

    pghactl edit-config -s synchronous_mode_strict=false
`

// print prints the result of init. The keys of --output json are documented in docs/reference/pghactl-output.md.
func (p *plan) print(ctx context.Context, out io.Writer, changes []change) error {
	if p.current != nil {
		p.takeState(p.current)
	}
	if p.flags.Format == "text" {
		_, err := io.WriteString(out, p.nextSteps(ctx))
		return err
	}
	texts := []string{}
	for _, c := range changes {
		if c.text != "" {
			texts = append(texts, c.text)
		}
	}
	result := map[string]any{
		"changed": len(texts) > 0, "changes": texts, "cluster": p.Cluster, "member": p.Name, "hosts": p.Hosts,
		"units": p.units(),
	}
	if !p.isWitness() {
		user, password := p.login()
		maps.Copy(result, map[string]any{
			"token": p.token(), "ca_file": p.caFile(), "user": user, "password": password,
			"admin_password": p.adminPassword(), "database": p.database(), "connections": p.connections(),
		})
	}
	encoder := json.NewEncoder(out)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(result)
}

// step returns a paragraph of the output, with commands or strings to copy.
func step(text string, lines ...string) string {
	return fmt.Sprintf("\n%s\n\n    %s\n", text, strings.Join(lines, "\n    "))
}

// nextSteps returns the text that follows the list of changes.
func (p *plan) nextSteps(ctx context.Context) string {
	if p.isWitness() {
		return p.witnessSteps(ctx)
	}
	if p.Adoption != nil {
		return "PostgreSQL is not managed by pgha yet. To continue, run: pgha-agent init --adopt\n"
	}
	text := fmt.Sprintf("This host is member %s of cluster %s. Check the cluster with \"pghactl list\".\n",
		p.Name, p.Cluster) + p.startStep() + p.notes()
	switch isFirst := p.Address == p.Hosts[0]; {
	case p.adopting && isFirst: // the command was printed before the handover
	case p.restoring() && isFirst && len(p.Hosts) > 1:
		text += tokenSteps("Run this on each of the other hosts. The restore begins when all of them have started.",
			" --restore", p.token())
	case p.old != nil:
		text += tokenSteps("To set up another host, run this there. If the cluster is already running, add --join.",
			"", p.token())
	case p.flags.Join:
		return text + p.joinSteps()
	case !p.first:
		return text
	case len(p.Hosts) > 1:
		text += tokenSteps("Run this on each of the other hosts. The cluster comes up when all of them have started.",
			"", p.token())
	}
	if p.old == nil || p.adopting {
		return text + step("Connect with libpq and a copy of "+p.caFile()+".\n"+
			`For other drivers, reads, bulk loads and administration, run "pgha-agent init" without flags.`,
			p.firstConnection(), p.passwordLine())
	}
	text += p.connectionSteps()
	if p.clients() != p.settings.Clients {
		text += "\nRun the same command on each of the other members.\n"
	}
	if p.addsPooler() {
		text += step("Every member needs the pooler before the next switchover. On those that lack it, run:",
			"pgha-agent init --pooler")
	}
	return text
}

// startStep returns the commands for the units that this run has not started.
func (p *plan) startStep() string {
	switch start := "systemctl enable --now " + strings.Join(p.units(), " "); {
	case p.configFile != DefaultConfig:
		return "No service was started, because the systemd units read " + DefaultConfig + ".\n"
	case p.startsUnits():
	case p.old == nil:
		return step("Start pgha:", start)
	case p.moves():
		return step("Restart the units that use the address:", "systemctl try-restart pgha-etcd pgha-agent")
	case p.addsPooler():
		return step("Start the pooler:", "systemctl reload pgha-agent", start)
	}
	return ""
}

func (p *plan) joinSteps() string {
	text := step("Give the clients the strings with the current hosts. To print them, run:", "pgha-agent init")
	if len(p.Hosts) == 2 && p.Voter {
		text += step("etcd needs a third host. If the cluster began with one, then also run this on that host:",
			"pgha-agent init --join")
	}
	return text
}

func (p *plan) witnessSteps(ctx context.Context) string {
	text := fmt.Sprintf("This host is the witness %s of cluster %s. Check the cluster with \"pghactl list\".\n"+
		"For the token and the connection strings, run \"pgha-agent init\" on a server.\n", p.Name, p.Cluster) + p.startStep()
	if p.flags.Join && p.old == nil {
		_ = p.withCluster(func(c *admin.Client, _ dcs.Store) error { // the guide also has these notes
			state, err := c.Load(ctx)
			if err == nil && state.Config.StrictSync() {
				text += strictWithWitness
			} else if err == nil && state.Config.SyncMode != "" {
				text += twoCopies
			}
			return err
		})
	}
	return text
}

// notes returns what the operator must know about the safety of the data. The later hosts of a cluster omit it.
func (p *plan) notes() (text string) {
	if !p.first && p.old == nil {
		return ""
	}
	waits := p.first && !p.Restored && p.SynchronousMode != "off"
	if waits && p.WitnessHost == "" && len(p.Hosts) > 1 {
		text += "\nOnce the first standby is cloned, commits wait for one, so a failover loses none of them. This\n" +
			"typically adds 1 to 3 ms. To turn it off, run: pghactl edit-config -s synchronous_mode=off\n"
	}
	if p.first && p.strict() {
		text += "Commits block if all standbys fail (strict mode).\n"
	}
	if len(p.Hosts) < 3 {
		text += "\nWarning: automatic failover needs at least three hosts, because etcd needs a majority.\n"
	}
	if p.first && p.WitnessHost != "" {
		text += "\n" + p.WitnessHost + " becomes the witness. It needs only the package pgha.\n"
	}
	if waits && p.WitnessHost != "" {
		text += twoCopies
	}
	return text + p.backupNotes()
}

// backupNotes returns what the operator must keep for a restore, and what clients need after one.
func (p *plan) backupNotes() (text string) {
	if p.first && p.Restored && p.flags.Token == "" {
		text += "\nThis is a new token, so clients need the new " + p.caFile() + ".\n"
	}
	if p.BackupOptions[cipherPass] != "" {
		return text + "\nThe backups are encrypted. Keep the token outside the cluster, or the passphrase in\n" +
			backupOptionsFile + ": without one of them, nothing can be restored. Give it to\n" +
			"\"pgha-agent init --restore\" with --token, or as " + passphraseVariable + ".\n"
	}
	if len(p.backupSection()) > 0 {
		text += "\nKeep the token outside the cluster, for \"pgha-agent init --restore\" after the loss of all hosts.\n"
	}
	return text
}

// findAppRole sets hasAppRole from the local server, if that is running. After a restore without the token, nothing
// else shows whether init created the cluster's roles.
func (p *plan) findAppRole(ctx context.Context, m machine) {
	if p.AppVerifier != "" || p.Adopted != "" || m.postgres == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if server, running := findPostmaster(p.DataDir, m.postgres); running {
		const query = `SELECT to_json(EXISTS (SELECT FROM pg_database WHERE datname = 'app' AND datdba = to_regrole('app')))`
		_ = server.queryJSON(ctx, "postgres", query, &p.hasAppRole) // a failure leaves the guess from the settings
	}
}

// login returns the role of the connection strings, and its initial password or "" if another host has that. A restored
// cluster may have only the role admin. For an adopted cluster it returns a placeholder.
func (p *plan) login() (user, password string) {
	if p.Adopted != "" {
		return "ROLE", ""
	}
	if p.AppVerifier == "" && !p.hasAppRole {
		return adminUser, p.password(adminUser)
	}
	return appUser, p.appPassword
}

// database returns the database of the connection strings, or a placeholder for an adopted cluster.
func (h *host) database() string {
	if h.Adopted != "" {
		return "DATABASE"
	}
	return appDatabase
}

// adminPassword returns the initial password of the role admin, or "" if the cluster was adopted and lacks that role.
func (h *host) adminPassword() string {
	if h.Adopted != "" {
		return ""
	}
	return h.password(adminUser)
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

func (p *plan) route(direct, manyHosts bool) clienturl.Route {
	failover := cmp.Or(p.settings.FailoverTimeout, config.DefaultDynamic().FailoverTimeout)
	return clienturl.Route{FailoverTimeout: failover, Direct: direct, ManyHosts: manyHosts}
}

// connections returns the strings by their keys in the JSON output.
func (p *plan) connections() map[string]connection {
	user, _ := p.login()
	database := "/" + p.database() + "?sslmode=verify-full&sslrootcert=" + (&url.URL{Path: p.caFile()}).EscapedPath()
	single := cmp.Or(p.DNSName, p.VIP, p.Address) // the host of the strings that have only one
	build := func(port int, libpq, jdbc string) connection {
		direct, target := port == p.Port, strings.Join(endpoints(p.clientHosts(), port), ",")+database
		c := connection{
			Libpq: "postgresql://" + user + "@" + target + "&" + p.route(direct, true).Libpq() + libpq,
			JDBC:  "jdbc:postgresql://" + target + "&user=" + user + "&" + clienturl.JDBC() + jdbc,
		}
		if !direct {
			c.URL = "postgresql://" + user + "@" + hostPort(single, port) + database
			c.LibpqURL = c.URL + "&" + p.route(false, false).Libpq()
		}
		return c
	}
	all := map[string]connection{
		"direct": build(p.Port, "&target_session_attrs=read-write", "&targetServerType=primary"),
		"write":  build(primaryPort, "", ""),
		"read":   build(replicaPort, "", ""),
	}
	if p.Pooler {
		// PgBouncer before 1.21 loses prepared statements, and the other hosts of the string may have such a version.
		const unprepared = "&prepareThreshold=0"
		all["pool_write"], all["pool_read"] = build(writePort, "", unprepared), build(readPort, "", unprepared)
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

// passwordLine returns the comment that follows a connection string.
func (p *plan) passwordLine() string {
	switch user, password := p.login(); {
	case p.Adopted != "":
		return "# First admit the role, in SQL: GRANT " + clientsRole + " TO ROLE"
	case password != "":
		return "# Password: " + password
	case p.Restored || p.hasAppRole:
		return "# The role " + user + " keeps the password that the applications have."
	}
	return "# The password is in " + p.path(appPasswordFile) + " on the host that created the cluster."
}

// connectionSteps returns the text about the connection strings and the roles.
func (p *plan) connectionSteps() string {
	var b strings.Builder
	add := func(text string, lines ...string) { b.WriteString(step(text, lines...)) }
	all := p.connections()
	write := all["write"]
	user, _ := p.login()
	export := p.passwordLine()
	add(fmt.Sprintf("Connect with libpq to the primary, with a copy of %s. For reads, use port 5001:", p.caFile()),
		write.LibpqURL, export)
	text := "libpq and JDBC can also try all hosts:"
	if p.DNSName == "" && p.VIP == "" {
		text = "That string needs this host; for one that does not, add --vip or --dns-name.\n" + text
	}
	add(text, write.Libpq, write.JDBC)
	lost := p.route(false, false).UserTimeout().Truncate(time.Second) + time.Second // at the next keepalive
	fmt.Fprintf(&b, "\nIf a host is lost, libpq reports an error after about %s, or %ds if a proxy holds a\n"+
		"new connection. For bulk loads, remove tcp_user_timeout.\n"+
		"JDBC reports one after %ds, also for a longer statement; for those, raise socketTimeout.\n"+
		"Other drivers need a deadline in their own settings, and the first string without the parameters\n"+
		"from connect_timeout on.\n", lost, clienturl.ConnectSeconds, clienturl.JDBCSeconds)
	if p.Pooler {
		add("Choose the pool for many short transactions without session state (for reads, port 6433):",
			all["pool_write"].Libpq, "# With PgBouncer before 1.21, turn off the driver's prepared statements.")
	}
	if p.DNSName != "" {
		fmt.Fprintf(&b, "\nThe load balancer must forward TCP to all hosts, and check http://HOST:%d/primary.\n",
			healthPort)
	}
	superuser := fmt.Sprintf("su postgres -c 'psql -p %d'", p.Port)
	if user == adminUser {
		add("The superuser can log in only on a member's host:", superuser)
	} else if p.Adopted == "" {
		add("For administration, use the role admin, or the superuser on a member's host:",
			"user=admin password="+p.password(adminUser), superuser)
	}
	return b.String()
}
