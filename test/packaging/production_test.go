//go:build image

package packaging

import (
	"strings"
	"testing"
)

// production is the cluster of the quick start with pooler and backups.
type production struct {
	*cluster
	// client runs the writer, and later becomes the fourth member.
	client *host
	writer *writer
	reads  *cluster // connects with the string for reads
}

func TestPackage_PoolerAndBackupsUnderWriter(t *testing.T) {
	p := &production{cluster: &cluster{t: t, hosts: startHosts(t)}}
	network := p.hosts[0].network
	p.client = network.add("db4")
	install := documented(t, "apt install postgresql pgbouncer haproxy pgbackrest ./pgha_*.deb")
	for _, h := range network.hosts {
		h.upload(oldPackage)
		h.run(strings.Replace(install, "postgresql", "$(cat first-postgresql)", 1)) // the version to upgrade from
	}
	command := strings.ReplaceAll(
		documented(t, "pgha-agent init --hosts 198.51.100.11,198.51.100.12,198.51.100.13 --pooler --backup "+sharedDir),
		"198.51.100.", network.subnet)
	p.refuseBadInput(command)
	p.setUp(command)
	p.switchOver()
	p.loseHost()
	p.restore()
	p.upgradePostgres()
	p.addMember()
}

// expectRefusal is like expectFailure, and also checks that the command has changed nothing.
func (h *host) expectRefusal(command, want string) {
	h.t.Helper()
	const state = `find /etc/pg* /etc/postgresql /etc/systemd /tmp -mindepth 1 -printf '%p %T@\n';` +
		`systemctl show --property MainPID pgbouncer 'postgresql@*' 'pgha-*' | sort`
	before := h.run(state)
	h.expectFailure(command, want)
	h.expect(state, before)
}

func (p *production) refuseBadInput(command string) {
	h := p.hosts[0]
	h.expectRefusal(command+"/missing", "could not find the directory")
	h.expectRefusal(command+" --backup /srv", "could not write to the repository")
	h.expectRefusal("PGBACKREST_REPO1_S3_KEY=key PGBACKREST_REPO1_S3_KEY_SECRET=secret "+command+
		" --backup 's3://bucket/main?endpoint=127.0.0.1:1'", "Connection refused")

	h.run("systemd-run --unit occupant --socket-property ListenStream=6433 true")
	h.expectRefusal(command, "port 6433 is not available")
	h.run("systemctl stop occupant.socket")

	h.run(`sed -i '/^\[databases\]/a shop = host=shop' /etc/pgbouncer/pgbouncer.ini`)
	h.expectRefusal(command, "the service pgbouncer uses port 6432")
	h.run("sed -i /^shop/d /etc/pgbouncer/pgbouncer.ini")
}

func (p *production) setUp(command string) {
	h := p.hosts[0]
	output := h.show(command)
	p.join, p.psql = p.printedJoin(output), p.printedPsql(h.run("pgha-agent init"))
	p.reads = &cluster{psql: strings.ReplaceAll(p.psql, ":6432", ":6433")}
	p.client.expectRefusal(p.join+" --join", "could not find a running member")
	p.hosts[1].show("umask 077; " + p.join)

	// A run that fails at its last step is completed by the next one.
	last := p.hosts[2]
	last.run("systemctl mask pgha-proxy")
	last.expectFailure(p.join, "it continues with this step")
	last.run("systemctl unmask pgha-proxy")
	last.show(p.join)

	p.waitForStandbys(h, 2)
	p.waitForPoolers(h, 3)
	p.waitForBackup()
	for _, other := range p.hosts { // the attempts during the bootstrap have left no cached error
		h.run(strings.Replace(p.query("SELECT 1"), h.address, other.address, 1))
	}
	h.expect(command+` -o json | grep -c '"changed": false'`, "1")
	h.expect("ps -o user:20= -C pgbouncer | uniq", "pgha-pooler")
	h.expect("runuser -u pgha-pooler -- grep -rsl pgha1- /etc/pgha", "")
	p.client.expectRefusal("pgha-agent init --hosts "+p.client.address+" --backup "+sharedDir, "belongs to another cluster")

	p.client.run("echo '" + h.run("cat /etc/pgha/ca.crt") + "' >/etc/pgha/ca.crt")
	p.client.waitFor(p.reads.query("SELECT pg_is_in_recovery()"), "t")
	p.writer = startWriter(p.client, p.cluster)
	h.show("pghactl list; pghactl poolers; pghactl backup list")
}

// waitForBackup waits for a full backup within the recovery window.
func (p *production) waitForBackup() {
	p.t.Helper()
	p.hosts[0].waitFor("pghactl backup list | grep -cm1 -E '^[0-9-]+F '", "1")
	p.hosts[0].waitFor("pghactl operations list | grep -c running", "0")
}

// switchOver ends with the primary on the first host, whose pooler the writer uses.
func (p *production) switchOver() {
	h := p.hosts[0]
	h.show(documented(p.t, "pghactl switchover --force"))
	p.waitForStandbys(h, 2)
	if primary, _ := p.primary(); primary != h {
		h.waitFor(countQuorumStandbys, "2")
		h.show("pghactl switchover --force --candidate " + h.name)
		p.waitForStandbys(h, 2)
	}
	h.waitFor(countQuorumStandbys, "2")
	p.writer.expectNoError("switchover")
}

const countQuorumStandbys = `pghactl list -o json | grep -c '"role": "quorum_standby"'`

func (p *production) loseHost() {
	lost, h := p.hosts[0], p.hosts[1]
	h.waitFor(`pghactl list | grep -cE '^etcd: .*db[23] \(leader\)'`, "1") // an etcd election would delay the failover
	lost.vanish()
	if p.writer.finishStep("host loss") == "" {
		p.t.Error("the loss of the host did not affect the writer")
	}
	p.client.waitFor(p.reads.query("SELECT 1"), "1")

	// The pooler of the lost host does not block a switchover.
	h.waitFor(`pghactl poolers -o json | grep -c '"address"'`, "2")
	p.waitForStandbys(h, 1)
	h.show("pghactl switchover --force")
	lost.powerOn()
	p.waitForStandbys(h, 2)
	p.waitForPoolers(h, 3)
	p.writer.expectNoError("switchover without the lost host, and its return")
}

func (p *production) restore() {
	h := p.hosts[0]
	h.run(p.query("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id"))
	before := p.writer.progress()
	target := h.run(p.query("SELECT now()"))
	h.run(p.query("DROP TABLE orders"))
	h.show("pghactl restore --force --to-time '" + target + "'")
	p.writer.expectNoError("restore of a standby")

	h.show("pghactl restore accept --force")
	p.writer.first = len(p.writer.progress())
	p.writer.expectStored(before)
	h.expect(p.query("SELECT count(*) FROM orders"), "1000")
	p.waitForStandbys(h, 2)
	p.waitForBackup()
	p.writer.finishStep("acceptance of the restore")
}

func (p *production) upgradePostgres() {
	h := p.hosts[0]
	for _, h := range p.hosts {
		h.installNextPostgres()
	}
	next := h.run("ls /usr/lib/postgresql | tail -n 1")
	h.show("pghactl upgrade --to " + next + " --force")
	p.waitForStandbys(h, 2)
	p.writer.expectNoError("major upgrade")
	for _, c := range []*cluster{p.cluster, p.reads} {
		p.client.waitFor(c.query("SELECT current_setting('server_version_num')::int / 10000"), next)
	}
	p.compareStandbys(next)
	h.waitFor(`pghactl backup list | grep -cm1 -E '^[0-9-]+F\* '`, "1") // those of the old version are outside the window
	p.waitForBackup()
}

func (h *host) installNextPostgres() {
	h.run(`mkdir -p /etc/postgresql-common/createcluster.d &&
		echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/pgha.conf && sh install-next-postgresql`)
}

// compareStandbys runs amcheck on each standby, and compares all of its tables with the primary's.
func (p *production) compareStandbys(major string) {
	primary, standbys := p.primary()
	primary.run(sql("CREATE EXTENSION amcheck") + " app")
	p.client.run("systemctl stop writer")
	program := "set -o pipefail; cd /; runuser -u postgres -- /usr/lib/postgresql/" + major + "/bin/"
	dump := program + "pg_dump app | grep -v 'restrict ' | sort | cksum"
	want := primary.run(dump)
	for _, h := range standbys {
		h.waitFor(dump, want)
		h.run(program + "pg_amcheck --heapallindexed app")
	}
	p.client.run("systemd-run --unit writer bash /root/writer.sh")
	p.writer.reported = len(p.writer.progress())
}

// addMember uses the token from before the upgrade, and runs no command on the other hosts.
func (p *production) addMember() {
	h, added := p.hosts[0], p.client
	added.expectRefusal(p.join, "use --join")
	added.expectRefusal(p.join+" --join --name db2", "already has a member of this name")
	added.expectRefusal(p.join+" --join", "this version is not installed")
	added.installNextPostgres()
	added.expectRefusal(p.join+" --join", "/etc/pgha/ca.crt already exists") // the copy that it has as a client
	added.run("mv /etc/pgha/ca.crt /root")
	added.show(p.join + " --join --data-dir /srv/pg/main")
	p.waitForStandbys(h, 3)
	p.waitForPoolers(h, 4)
	h.waitFor(countQuorumStandbys, "3")
	h.show("pghactl switchover --force --candidate " + added.name)
	p.waitForStandbys(h, 3)
	h.expect(p.query("SELECT host(inet_server_addr())"), added.address)
	p.writer.expectNoError("switchover to a fourth member")
	added.show("pghactl list; pghactl poolers; pghactl backup list")
}
