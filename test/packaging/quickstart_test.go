//go:build image

package packaging

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The Makefile builds the same sources as two versions.
const (
	oldPackage, oldVersion = "../../dist/package-test/old", "0.0.1"
	newPackage, newVersion = "../../dist/package-test/new", "0.0.2"
)

const countProcesses = "pgrep -cf '^/usr/(bin/pgha-(agent|fencer)|lib/postgresql)'"

// cluster is the result of the quick start.
type cluster struct {
	t     *testing.T
	hosts []*host
	join  string // the command that init printed for the other hosts
	major string // the installed version of PostgreSQL
	psql  string // the command that init printed; it connects to the current primary
}

func (c *cluster) dataDir() string       { return "/var/lib/pgha/" + c.major + "/main" }
func (c *cluster) debianDataDir() string { return "/var/lib/postgresql/" + c.major + "/main" }

func TestPackage_QuickStartUpgradeFailoverAndPurge(t *testing.T) {
	c := &cluster{t: t, hosts: startHosts(t)}
	c.install()
	c.initialize()
	c.start()
	c.addPooler()
	c.upgrade()
	c.checkModule()
	c.killPrimary()
	c.purge()
}

// checkModule checks that new sessions load pgha's module on every host.
func (c *cluster) checkModule() {
	for _, h := range c.hosts {
		h.waitFor(sql("SHOW session_preload_libraries")+" | grep -c pgha.so", "1")
	}
}

func (c *cluster) install() {
	command := "apt install postgresql haproxy ./pgha_*.deb"
	if major := os.Getenv("PG"); major != "" { // make package-test PG=19
		command = strings.Replace(command, "postgresql", "postgresql-"+major, 1)
	}
	for _, h := range c.hosts {
		h.upload(oldPackage)
		h.run(command)
		c.major = h.run("ls /usr/lib/postgresql")
		h.waitFor(sql("SHOW data_directory"), c.debianDataDir())
	}
	h := c.hosts[0]
	h.expect("pgha-agent --version", "pgha-agent "+oldVersion)
	h.show("grep PRETTY_NAME /etc/os-release && systemctl --version | head -1 && psql --version")
	h.run("pgha-dump --version")
	h.run("kubectl-pgha psql --help && kubectl_complete-pgha ps | grep psql")
	h.run(`cd /usr/share && ls man/man1/{pgha-agent,pghactl}.1.gz bash-completion/completions/{pgha-agent,pghactl} \
		zsh/vendor-completions/_pghactl fish/vendor_completions.d/pghactl.fish doc/pgha/{copyright,THIRD_PARTY_LICENSES}`)
	h.run(`(umask 077; pgha-agent tls secret > /root/secret) &&
		PGHA_RESTAPI_PASSWORD=a PGHA_SUPERUSER_PASSWORD=b PGHA_REPLICATION_PASSWORD=c \
		PGHA_POSTGRESQL_BIN_DIR=$(echo /usr/lib/postgresql/*/bin) \
		PGHA_CLUSTER_SECRET_FILE=/root/secret pgha-agent --check-config /usr/share/doc/pgha/examples/a.yml`)
	h.run("cd /usr/share/pgha && ls prometheus/{alerts.yml,exporter-queries.yml,monitor-role.sql} grafana/dashboards/pgha-cluster.json")
}

// printedCommand returns the indented line of init's output that starts with prefix.
func (c *cluster) printedCommand(output, prefix string) string {
	c.t.Helper()
	line := regexp.MustCompile(`(?m)^    ` + prefix + `.*$`).FindString(output)
	if line == "" {
		c.t.Fatalf("init printed no command that starts with %q", prefix)
	}
	return strings.TrimSpace(line)
}

// printedJoin returns the command that init printed for the other hosts, with the printed token on its standard input.
func (c *cluster) printedJoin(output string) string {
	c.t.Helper()
	return "echo " + c.printedCommand(output, "pgha1-") + " | " + c.printedCommand(output, "pgha-agent init --token -")
}

// printedPsql returns a command that connects with the password in init's output, and with the last libpq string,
// which lists all hosts. That is the pool's, if there is one.
func (c *cluster) printedPsql(output string) string {
	c.t.Helper()
	const label = "(# Password: |export PGPASSWORD=)" // the previous release prints the second
	password := regexp.MustCompile(label).ReplaceAllString(c.printedCommand(output, label), "PGPASSWORD=")
	return password + " psql '" + c.printedCommand(output[strings.LastIndex(output, "    postgresql://"):], "postgresql://") + "'"
}

// asAdmin returns a command of query for the role admin. It must run on a member.
func asAdmin(command string) string {
	const password = `PGPASSWORD=$(pgha-agent init -o json | sed -n 's/.*"admin_password": "\(.*\)".*/\1/p') `
	_, psql, _ := strings.Cut(command, " ")
	return password + strings.Replace(psql, "//app@", "//admin@", 1)
}

func (c *cluster) initialize() {
	first, second, third := c.hosts[0], c.hosts[1], c.hosts[2]
	command := fmt.Sprintf("pgha-agent init --hosts %s,%s,%s", first.address, second.address, third.address)
	output := first.show(command)
	join := c.printedJoin(output)
	c.join, c.psql = join, c.printedPsql(output)
	first.expectFailure(command+" --cluster other", `/etc/pgha/pgha.yml has "main"`)

	// Debian's cluster is left alone if it is in use, or if that cannot be determined.
	second.run(sql("CREATE TABLE precious ()"))
	second.expectFailure(join, "contains tables")
	second.run(sql("DROP TABLE precious"))
	second.run("pg_ctlcluster " + c.major + " main stop")
	second.expectFailure(join, "is stopped but starts at boot")
	second.run("pg_ctlcluster " + c.major + " main start")
	second.show(join)

	// On a terminal, which script(1) provides, init prompts for the hosts and the token.
	hosts, token := strings.Fields(command)[3], strings.Fields(join)[1]
	third.show(fmt.Sprintf(`printf '%s\n%s\n' | script -qec 'pgha-agent init' /dev/null`, hosts, token))

	for _, h := range c.hosts {
		h.expect("stat -c '%U:%G %a' /etc/pgha/pgha.yml", "root:postgres 640")
		h.expect("stat -c '%U:%G %a' /etc/pgha/cluster.secret", "root:postgres 640")
		h.expect("cat "+c.debianDataDir()+"/PG_VERSION", c.major)
	}
}

// query returns a command that runs a query on the primary, over the network.
func (c *cluster) query(query string) string { return fmt.Sprintf("%s -XAtq -c %q", c.psql, query) }

func (c *cluster) waitForStandbys(from *host, n int) {
	c.t.Helper()
	const count = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn IS NOT NULL"
	from.waitFor(asAdmin(c.query(count)), fmt.Sprint(n))
	from.waitFor(`pghactl list -o json | grep -c '"state": "streaming"'`, fmt.Sprint(n))
}

// primary returns the primary and the other hosts.
func (c *cluster) primary() (*host, []*host) {
	c.t.Helper()
	address := c.hosts[0].run(c.query("SELECT host(inet_server_addr())"))
	i := slices.IndexFunc(c.hosts, func(h *host) bool { return h.address == address })
	if i < 0 {
		c.t.Fatalf("the primary has the unknown address %q", address)
	}
	return c.hosts[i], slices.Delete(slices.Clone(c.hosts), i, i+1)
}

func (c *cluster) start() {
	h := c.hosts[0]
	c.waitForStandbys(h, 2)
	h.waitFor(`pghactl list -o json | grep -c '"role": "quorum_standby"'`, "2")
	// Problems from before the other hosts were started must clear.
	h.waitFor("pghactl list | grep -v '^etcd: 3 of 3' | grep -c etcd", "0")
	h.expect("ps -eo user:20=,args= | awk '$2 ~ \"^/usr/bin/pgha-\" { print $1 }' | sort -u",
		"pgha-pooler\npostgres")
	h.expect("grep -c '^Cap\\(Prm\\|Amb\\):.0*$' /proc/$(head -1 "+c.dataDir()+"/postmaster.pid)/status", "2")
	h.expect("grep -c '^0::.*/pgha-agent.service/pgha-' /proc/$(head -1 "+c.dataDir()+"/postmaster.pid)/cgroup", "1")
	h.expect("pghactl list -e | grep -c 'network fence'", "0")
	h.show(documented(c.t, "pghactl list"))
	h.expect(c.query("SELECT current_user, current_setting('is_superuser')"), "app|off")
	superuser := `PGPASSWORD=$(sed -n '/superuser:/,/password/s/.*password: "\(.*\)"/\1/p' /etc/pgha/pgha.yml) `
	h.expect(superuser+"psql -h "+h.address+" -U postgres -c '' 2>&1 | grep -c 'requires a valid client certificate'", "1")
	h.expect(superuser+"pghactl query -U postgres -c 'SELECT 1 AS n' | tail -1", "1")
	h.expect("id -un pgha-pooler", "pgha-pooler")
	h.show(c.psql + ` -c "CREATE TABLE t AS SELECT 1 AS n" -c "SELECT inet_server_addr()"`)
}

// addPooler adds the pooler to the running cluster, without a restart of PostgreSQL or the agents.
func (c *cluster) addPooler() {
	identity := sql("SELECT pg_postmaster_start_time()") + " && systemctl show --property MainPID pgha-agent"
	command, output := documented(c.t, "pgha-agent init --pooler"), ""
	for _, h := range c.hosts {
		before := h.run(identity)
		h.expectRefusal(command, "apt install pgbouncer")
		h.run("apt install pgbouncer")
		output += h.show(command) + "\n" // only the first host prints the password
		h.expect(identity, before)
	}
	h, pooled := c.hosts[0], &cluster{t: c.t, hosts: c.hosts, psql: c.printedPsql(output)}
	pooled.waitForPoolers(h, 3)
	h.waitFor(pooled.query("SELECT count(*) FROM t"), "1")
	w := startWriter(h, pooled)
	h.show("pghactl switchover --force")
	c.waitForStandbys(h, 2)
	w.expectNoError("switchover")
	h.run("systemctl stop writer")

	// A new member gets the pooler even with the token from before.
	added := h.network.add("db4")
	added.upload(oldPackage)
	added.run("apt install postgresql-" + c.major + " haproxy ./pgha_*.deb")
	added.expect(c.join+" --join --dry-run | grep -c on_members", "1")
}

func (c *cluster) waitForPoolers(from *host, n int) {
	c.t.Helper()
	from.waitFor(`pghactl poolers -o json | grep -c '"state": "running"'`, fmt.Sprint(n))
}

func (c *cluster) upgrade() {
	// The timeline in the control file would also change with the first checkpoint after the earlier switchover.
	const timeline = "CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END"
	identity := sql("SELECT pg_is_in_recovery(), pg_postmaster_start_time(), "+timeline) +
		" && systemctl show --property MainPID pgha-etcd"
	snapshot := func() (all []string) {
		for _, h := range c.hosts {
			all = append(all, h.run(identity))
		}
		return all
	}
	before := snapshot()
	for i, h := range c.hosts {
		h.upload(newPackage)
		h.show("apt install ./pgha_*.deb")
		h.waitFor(`pghactl list -o json | grep -c '"pgha_version": "`+newVersion+`"'`, fmt.Sprint(i+1))
	}
	// A lease that the new agent had failed to take over would expire within one ttl (30 s) of its start.
	last := c.hosts[len(c.hosts)-1]
	last.waitFor(`echo $(($(ps -o etimes= -p "$(systemctl show --property MainPID --value pgha-agent)") > 35))`, "1")
	if after := snapshot(); !slices.Equal(before, after) {
		c.t.Fatalf("the upgrade changed a role or restarted PostgreSQL or etcd:\nbefore: %q\nafter:  %q", before, after)
	}
	last.run(c.query("INSERT INTO t VALUES (2)"))
	last.show("pghactl list")
}

func (c *cluster) killPrimary() {
	old, others := c.primary()
	for _, h := range others {
		h.waitFor(sql("SELECT count(*) FROM t")+" app", "2") // a commit does not wait for replay
	}
	old.vanish()
	h := others[0]
	h.waitFor(c.query("SELECT pg_is_in_recovery()"), "f")
	h.show(c.psql + ` -c "INSERT INTO t VALUES (3)" -c "SELECT inet_server_addr()"`)
	c.waitForStandbys(h, 1)
	h.show("pghactl list")

	// After a reboot the old primary rejoins, and Debian's cluster does not take the port back.
	old.powerOn()
	old.waitFor(sql("SELECT pg_is_in_recovery(), count(*) FROM t")+" app", "t|3")
	c.waitForStandbys(h, 2)
	h.show("pghactl list")
}

func (c *cluster) purge() {
	primary, standbys := c.primary()
	h := standbys[0]
	h.show("apt remove pgha")
	h.expect("pgrep -c -x postgres", "0") // the fencers, which have the same user, exit a moment later
	h.waitFor(countProcesses, "0")
	const checksum = "find /etc/pgha /var/lib/pgha /var/lib/postgresql -type f -print0 | sort -z | xargs -0 cat | cksum"
	before := h.run(checksum)
	h.show("apt purge pgha")
	h.expect(checksum, before)
	h.expect("ls /usr/bin/pgha* /etc/systemd/system/*/pgha* 2>/dev/null", "")
	h.expect("/usr/lib/postgresql/"+c.major+"/bin/pg_controldata "+c.dataDir()+" | grep -o 'shut down in recovery'",
		"shut down in recovery")

	// While the primary can commit, both remaining etcd members are needed. Removing the package must neither hang nor
	// stop one of them.
	other := standbys[1]
	other.run("systemctl stop pgha-agent")
	primary.waitFor("pghactl allow-unprotected --force >/dev/null 2>&1 && echo ok", "ok") // no standby is left
	if out := other.show("apt purge pgha"); !strings.Contains(out, "the etcd member keeps running") {
		c.t.Error("the removal did not report that etcd keeps running")
	}
	other.run(c.query("INSERT INTO t VALUES (4)"))

	// A reinstalled member continues with its old data directory.
	inode := h.run("stat -c %i " + c.dataDir() + "/PG_VERSION")
	h.run("apt install ./pgha_*.deb && systemctl enable --now pgha-etcd pgha-agent")
	h.waitFor(sql("SELECT count(*) FROM t")+" app", "4")
	h.expect("stat -c %i "+c.dataDir()+"/PG_VERSION", inode)
	other.waitFor(countProcesses, "0")
}
