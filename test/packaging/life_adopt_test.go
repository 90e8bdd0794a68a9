//go:build image

package packaging

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

const (
	adoptPage   = "how-to/adopt.md"
	patroniPage = "how-to/migrate-from-patroni.md"
	daemonPage  = "how-to/replace-patroni-daemon.md"
	adoptFlags  = "pgha-agent init --hosts 198.51.100.11,198.51.100.12,198.51.100.13 --adopt"
)

// adopt makes a cluster of the server that removePgha has left, or else of a new one.
func (l *life) adopt() {
	if len(l.hosts) != 1 {
		l.abandon()
		h := l.network.addInstalled("plain")
		h.waitFor(sql("SELECT 1"), "1")
		h.run("pg_conftool set listen_addresses '*' && systemctl restart postgresql@" + l.major + "-main")
		h.run("echo host all all samenet scram-sha-256 >>/etc/postgresql/" + l.major + "/main/pg_hba.conf")
		l.hosts = []*host{h}
		l.startShop(h)
	} else {
		l.hosts[0].run("dpkg --install pgha_*.deb")
	}
	first := l.hosts[0]
	l.hosts = append(l.hosts, l.network.addInstalled("copy1"), l.network.addInstalled("copy2"))
	first.run("install -d -o postgres " + sharedDir + "/adopted")
	command := l.withAddresses(documentedIn(l.t, adoptPage, adoptFlags+" --pooler --backup "+sharedDir)) + "/adopted"
	l.customize(first)
	l.refuseAdoption(command)

	// The command is interrupted while it waits. Meanwhile, the other hosts must not create a database.
	started := first.run(sql("SELECT pg_postmaster_start_time()"))
	first.background(command + " --force")
	l.output = first.waitForOutput("Waiting for the other hosts")
	first.run("systemctl stop background")
	l.join = l.printedJoin(l.output)
	l.hosts[1].expectRefusal(l.join, "has a tablespace in /srv/space")
	l.hosts[1].expectRefusal(l.join+" --adopt --force", "to clone the primary instead") // not a standby of it
	for _, h := range l.hosts[1:] {
		h.run("install -d -o postgres -g postgres -m 700 /srv/space && " + l.join)
	}
	for _, h := range l.hosts[1:] {
		h.waitFor("(journalctl -u pgha-agent; pghactl why) | grep -c -m1 bootstrap.wait_claim", "1")
		h.run("systemctl stop pgha-agent && test ! -e " + l.dataDir() + "/PG_VERSION")
	}
	first.expect(sql("SELECT pg_postmaster_start_time()"), started)
	l.writer.finishStep("preparation")

	// Commits must not wait for a clone.
	l.output = first.show(documentedIn(l.t, adoptPage, "pgha-agent init --adopt") + " --force")
	started = first.run(sql("SELECT pg_postmaster_start_time()"))
	first.waitFor("pghactl list | grep -c -m1 'new commits are lost if the primary is lost'", "1")
	errors := l.writer.finishStep("handover")
	for _, h := range l.hosts[1:] {
		h.run("systemctl start pgha-agent")
	}
	l.expectOneRestart(started, errors)
	first.expect(strings.Replace(command, "init", "init -o json", 1)+` | grep -c '"changed": false'`, "1")
	l.expectCustomized()
	first.waitFor("pghactl backup list | grep -c -m1 full", "1")
	l.finishAdoption()
}

// startClientOnly returns a life without a cluster and a writer.
func startClientOnly(t *testing.T) *life {
	t.Helper()
	n := newNetwork(t)
	l := &life{cluster: &cluster{t: t}, network: n, client: n.addInstalled("app")}
	l.client.run("systemctl disable --now postgresql pgbouncer haproxy")
	l.major = l.client.run("ls /usr/lib/postgresql")
	return l
}

// abandon switches the cluster off, for an event that begins with other servers.
func (l *life) abandon() {
	if l.writer != nil {
		l.client.run("systemctl stop writer && rm acknowledged errors")
	}
	for _, h := range l.hosts {
		h.vanish()
	}
}

// startShop creates an application's role and database on a server without pgha, and starts its writer.
func (l *life) startShop(h *host) {
	h.run(sql("CREATE ROLE shop LOGIN PASSWORD 'secret'") + " -c 'CREATE DATABASE app OWNER shop' " +
		"-c 'SELECT pg_reload_conf()'")
	l.psql = "PGPASSWORD=secret psql 'postgresql://shop@" + h.address + "/app?connect_timeout=2'"
	l.client.waitFor(l.query("SELECT 1"), "1")
	l.writer = startWriter(l.client, l.cluster)
}

func (l *life) withAddresses(command string) string {
	for i, h := range l.hosts {
		command = strings.Replace(command, fmt.Sprint("198.51.100.1", i+1), h.address, 1)
	}
	return command
}

// background starts a command that waits for other hosts.
func (h *host) background(command string) {
	h.t.Helper()
	h.writeFile("/root/background.sh", command+"\necho exit status $?")
	h.run(": >background.log && systemd-run --collect --unit background bash -c 'bash /root/background.sh &>/root/background.log'")
}

// waitForOutput returns the output of the command that background has started, once it contains text.
func (h *host) waitForOutput(text string) string {
	h.t.Helper()
	h.waitFor(fmt.Sprintf("grep -q -e %q -e 'exit status' background.log && echo ok || cat background.log", text), "ok")
	out := h.show("cat background.log")
	if !strings.Contains(out, text) {
		h.t.Fatalf("the command ended without printing %q", text)
	}
	return out
}

// customize gives the server a history: settings, a tablespace, passwords, and rules that trust addresses.
func (l *life) customize(h *host) {
	h.run("install -d -o postgres -g postgres -m 700 /srv/space")
	hba := h.run(sql("SHOW hba_file"))
	h.run(fmt.Sprintf("sed -i -e '1i host all,replication legacy 127.0.0.1/32 trust' "+
		"-e '1i host all,replication legacy %s0/24 trust' -e '1i host all postgres 127.0.0.1/32 scram-sha-256' %s",
		l.network.subnet, hba))
	for _, statement := range []string{
		"CREATE TABLESPACE space LOCATION '/srv/space'", "CREATE TABLE spaced TABLESPACE space AS SELECT 7 AS n",
		"CREATE ROLE legacy LOGIN REPLICATION", "ALTER ROLE postgres PASSWORD 'own'", "ALTER SYSTEM SET work_mem = '7MB'",
		"GRANT CONNECT ON DATABASE postgres TO PUBLIC", // PostgreSQL's default, which a server that init created lacks
		"SELECT pg_reload_conf()",
	} {
		h.run(sql(statement))
	}
}

func (l *life) expectCustomized() {
	first := l.hosts[0]
	const legacy = "psql -XAtw -U legacy -d postgres -c 'SELECT 1' -h "
	first.expect(legacy+"127.0.0.1", "1")
	first.expect("PGPASSWORD=own psql -XAtw -h 127.0.0.1 -U postgres -c 'SELECT 1'", "1")
	l.client.expect(legacy+first.address, "1")
	for _, h := range l.hosts {
		h.waitFor(sql("SELECT n, current_setting('work_mem') FROM spaced"), "7|7MB")
		for _, database := range []string{"postgres", "replication=true"} {
			l.client.waitFor(legacy+h.address+" -p 5000 -d "+database+" 2>&1 | grep -c -m1 'pg_hba.conf rejects'", "1")
		}
	}
	first.run("pghactl edit-config --force -p work_mem=8MB")
	first.waitFor(sql("SHOW work_mem"), "8MB")
}

func (l *life) refuseAdoption(command string) {
	h := l.hosts[0]
	h.expectRefusal(strings.Replace(command, " --adopt", "", 1), "--adopt")
	h.expectRefusal(command, "--force: required without a terminal")
	h.run(`cp /etc/ssl/certs/ssl-cert-snakeoil.pem /etc/ssl/own.pem`)
	h.run(sql("ALTER SYSTEM SET ssl_cert_file = '/etc/ssl/own.pem'"))
	h.expectRefusal(command+" --force", "has its own certificate")
	h.run(sql("ALTER SYSTEM RESET ssl_cert_file"))
}

// expectOneRestart waits for the standbys. started is the start time of the primary after the handover, and errors has
// the writer's errors up to then.
func (l *life) expectOneRestart(started, errors string) {
	l.t.Helper()
	first := l.hosts[0]
	first.waitFor(countQuorumStandbys, "2")
	errors += l.writer.finishStep("arrival of the standbys")
	if n := strings.Count(errors, "terminating connection"); n > 1 {
		l.t.Errorf("the writer's session was terminated %d times", n)
	}
	first.expect(sql("SELECT pg_postmaster_start_time()"), started)
	first.expect(sql("SELECT count(*) FROM pg_settings WHERE pending_restart"), "0")
	first.expect("pghactl show-config | grep -c 'synchronous_mode: quorum\\|servers: 3\\|failsafe_mode: true'", "3")
	first.show("pghactl list; pghactl show-config; cat /etc/pgha/pgha.yml")
}

// finishAdoption moves the writer to the printed string, cuts the power of the adopted host, and purges its packages.
func (l *life) finishAdoption() {
	first := l.hosts[0]
	login := regexp.MustCompile(`^(\S+) psql 'postgresql://(\w+)@`).FindStringSubmatch(l.psql)
	first.run(sql(strings.Replace(documentedIn(l.t, adoptPage, "GRANT pgha_clients TO shop;"), "shop", login[2], 1)))
	l.client.writeFile("/etc/pgha/ca.crt", first.run("cat /etc/pgha/ca.crt"))
	target := l.printedCommand(l.output, `postgresql://ROLE@\S+,`)
	l.redirect(login[1] + " psql '" + strings.NewReplacer("ROLE", login[2], "DATABASE", "app").Replace(target) + "'")
	l.writer.finishStep("move to the proxies")
	data := first.run(sql("SHOW data_directory"))
	l.cutPower()
	first.expect("pg_lsclusters --no-header | grep -c -e online -e "+data, "0")
	first.expect("pghactl list | grep -c 'login_failed\\|setting_overridden'", "0")

	units := first.run("ls /etc/systemd/system/multi-user.target.wants | grep ^pgha- | xargs")
	inode := first.run("stat -c %i " + data + "/PG_VERSION")
	server := "postgresql-" + l.major
	for _, packages := range []string{server + " pgha", server + " postgresql-common"} {
		first.show("apt-get -q purge " + packages)
		first.expect("stat -c %i "+data+"/PG_VERSION", inode)
		first.run("apt-get install " + server)
		first.expect("pg_lsclusters --no-header | grep -c "+data, "0")
	}
	first.run("apt-get install pgbouncer pgbackrest ./pgha_*.deb && systemctl disable --now pgbouncer")
	first.run("pg_lsclusters --no-header | while read v n _; do pg_dropcluster --stop $v $n; done") // a new, empty one
	first.run("systemctl enable --now " + units)
	l.waitHealthy()
	l.writer.finishStep("purge")
}

// adoptPatroni migrates three members of Debian's Patroni that use Raft, and no proxy.
func (l *life) adoptPatroni() {
	l.abandon()
	l.hosts = []*host{l.network.addInstalled("pa1"), l.network.addInstalled("pa2"), l.network.addInstalled("pa3")}
	const patronictl = "patronictl -c /etc/patroni/config.yml "
	for _, h := range l.hosts {
		l.installPatroni(h)
	}
	for _, h := range l.hosts {
		h.run("systemctl restart patroni")
	}
	l.hosts[0].waitFor(patronictl+"list | grep -c 'Sync Standby.*streaming\\|Replica.*streaming'", "2")
	first, standbys := l.leader()
	l.hosts = append([]*host{first}, standbys...)
	l.startShop(first)
	first.waitFor(patronictl+"list | grep -c 'Sync Standby'", "1")
	files, inodes := "stat -c '%i %w' "+l.debianDataDir()+"/base/1/1259", map[*host]string{}
	migration := patroniStack{cluster: l.cluster}
	for _, h := range standbys {
		inodes[h] = h.run(files)
	}
	migration.begin(" --pooler --force")
	migration.awaitAll("exit status 0")
	l.writer.expectNoError("migration")
	first.show("pgha-agent init --rollback --force")
	first.waitFor(patronictl+"list | grep -c 'Sync Standby.*streaming\\|Replica.*streaming'", "2")
	l.writer.expectNoError("rollback")
	migration.begin(" --pooler --force")
	migration.awaitAll("exit status 0")
	first.show("pgha-agent init --finish --force")
	first.waitFor("pghactl switchover --force --candidate "+first.name+" &>/dev/null && echo ok", "ok") // the writer's only address
	l.output = first.run("pgha-agent init")
	l.expectOneRestart(first.run(sql("SELECT pg_postmaster_start_time()")), "")
	for _, h := range standbys {
		h.expect(files, inodes[h])
		h.expect(sql("SELECT current_setting('max_connections'), current_setting('work_mem')"), "77|7MB")
	}
	first.expect("pghactl show-config | grep -c 'pause\\|archiver:'", "1")
	l.installOtherPackages(standbys[0])
	l.finishAdoption()
}

// installOtherPackages installs and upgrades the packages whose services could displace pgha's. Patroni's unit is
// enabled, and its configuration still names the data directory.
func (l *life) installOtherPackages(h *host) {
	processes := sql("SELECT pg_postmaster_start_time()") +
		" && systemctl show --property MainPID pgha-agent pgha-etcd pgha-proxy pgha-pooler"
	before := h.run(processes)
	h.run("systemctl enable patroni")
	h.show("apt-get install --reinstall patroni postgresql-common haproxy pgbouncer keepalived etcd-server")
	h.run("systemctl start patroni")
	h.expect("systemctl show --value -p ActiveState patroni", "inactive")
	h.waitFor("journalctl -u patroni | grep -m1 -c 'pgha-agent manages PostgreSQL'", "1")
	h.expect(processes, before)

	// The guide's step for a unit of another name. A start of the agent stops it.
	h.writeFile("/etc/systemd/system/patroni@17-main.service", "[Service]\nExecStart=/bin/sleep infinity\n")
	h.run("systemctl start patroni@17-main")
	h.run(documentedIn(l.t, daemonPage, "install -D -m 644 -t /etc/systemd/system/patroni@17-main.service.d"+
		" /usr/lib/systemd/system/patroni.service.d/*") + " && systemctl daemon-reload")
	h.run("systemctl restart pgha-agent")
	h.expect("systemctl show --value -p ActiveState patroni@17-main", "inactive")

	h.vanish()
	h.powerOn()
	l.waitHealthy()
	h.expect("systemctl is-enabled patroni && systemctl show --value -p ActiveState patroni", "enabled\ninactive")
}

// installPatroni configures Patroni with the layout and the scripts of Debian's package.
func (l *life) installPatroni(h *host) {
	var partners []string
	for _, other := range l.hosts {
		if other != h {
			partners = append(partners, other.address+":2222")
		}
	}
	h.run("pg_dropcluster --stop " + l.major + " main && apt-get install patroni python3-pysyncobj")
	h.writeFile("/etc/patroni/config.yml", fmt.Sprintf(`scope: %[1]s-main
name: %[2]s
raft: {data_dir: /var/lib/postgresql/raft, self_addr: "%[3]s:2222", partner_addrs: ["%[4]s"]}
restapi: {listen: "%[3]s:8008", connect_address: "%[3]s:8008"}
bootstrap:
  method: pg_createcluster
  pg_createcluster: {command: /usr/share/patroni/pg_createcluster_patroni}
  dcs:
    loop_wait: 2
    synchronous_mode: true
    slots: {archiver: {type: physical}}
    postgresql:
      parameters: {max_connections: 77}
      pg_hba: [local all all peer, "host all,replication all samenet scram-sha-256", "host all,replication all localhost md5"]
postgresql:
  create_replica_methods: [pg_clonecluster]
  pg_clonecluster: {command: /usr/share/patroni/pg_clonecluster_patroni}
  listen: "*:5432"
  connect_address: "%[3]s:5432"
  use_unix_socket: true
  data_dir: /var/lib/postgresql/%[1]s/main
  config_dir: /etc/postgresql/%[1]s/main
  bin_dir: /usr/lib/postgresql/%[1]s/bin
  authentication: {replication: {username: replicator, password: own}, superuser: {username: postgres}}
  parameters: {unix_socket_directories: /var/run/postgresql, work_mem: 7MB}
`, l.major, h.name, h.address, strings.Join(partners, `", "`)))
	h.run("chmod 644 /etc/patroni/config.yml")
}
