//go:build image

package packaging

import (
	"fmt"
	"testing"
)

// previousPackage holds the package of PREVIOUS_RELEASE in the Makefile, as version 0.0.1.
const previousPackage = "../../dist/package-test/previous"

func TestPackage_UpgradeFromPreviousRelease(t *testing.T) {
	l := startPreviousRelease(t)
	first := l.hosts[0]
	guide := func(command string) string { return documentedIn(t, "how-to/upgrade.md", command) }
	state := "pghactl show-config && hba=$(" + sql("SHOW hba_file") + ") && cat /etc/pgha/pgha.yml && grep -v ^# $hba && " + sql(
		"SELECT pg_is_in_recovery(), pg_postmaster_start_time(), name, setting FROM pg_settings "+
			"WHERE name IN ('shared_buffers', 'work_mem', 'max_connections', 'max_wal_size', 'wal_level')")
	var before []string
	for _, h := range l.hosts {
		before = append(before, h.run(state))
	}

	for i, h := range l.hosts {
		h.upload(newPackage)
		h.show(guide("apt install ./pgha_*.deb"))
		h.waitFor(`pghactl list -o json | grep -c '"pgha_version": "`+newVersion+`"'`, fmt.Sprint(i+1))
		h.run(guide("systemctl try-restart pgha-etcd"))
		l.waitHealthy()
		l.writer.expectNoError("upgrade of " + h.name)
		h.run(guide("systemctl try-restart pgha-proxy pgha-pooler pgha-pooler-read"))
		l.waitHealthy()
		l.writer.finishStep("restart of the pooler of " + h.name)
	}
	for i, h := range l.hosts {
		if after := h.run(state); after != before[i] {
			t.Fatalf("the upgrade changed a setting or role of %s, or restarted it:\n%s\n\nbefore:\n%s", h.name, after, before[i])
		}
	}

	l.checkModule()
	l.applyUpgradeSteps()
	first.show("pghactl doctor")
	l.cutPower() // the old fencers still run
	successor, _ := l.leader()
	successor.expect(sql(countOrdersSlot), "1")
	first.show("pghactl backup now && pghactl list")
}

const countOrdersSlot = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'orders'"

// applyUpgradeSteps follows the changelog, and waits until every member has a logical slot that was not declared.
func (l *life) applyUpgradeSteps() {
	leader, _ := l.leader()
	leader.run(sql("SELECT pg_create_logical_replication_slot('orders', 'pgoutput')"))
	leader.show("pghactl edit-config --force -s pgha.keep_slots=true")
	leader.show("pghactl edit-config --force -s synchronous_mode=quorum -s pgha.servers=1")
	leader.waitFor("pghactl show-config | grep -c 'servers: 3'", "1")
	for _, h := range l.hosts {
		h.waitFor(sql(countOrdersSlot), "1")
	}
	l.waitHealthy()
	l.writer.expectNoError("upgrade steps")
}

// startPreviousRelease follows the quick start of the previous release, and starts a writer on its pooler.
func startPreviousRelease(t *testing.T) *life {
	t.Helper()
	n := newNetwork(t)
	l := &life{cluster: &cluster{t: t}, network: n}
	for _, name := range []string{"db1", "db2", "db3"} {
		h := n.boot(name, "pgha-test-host:installed")
		h.upload(previousPackage)
		h.run("dpkg --install pgha_*.deb")
		// Otherwise Debian's psql would connect to this empty cluster instead of pgha's.
		h.run("pg_lsclusters --no-header | while read v n _; do pg_dropcluster --stop $v $n; done")
		l.hosts = append(l.hosts, h)
	}
	l.client = n.addInstalled("app")
	l.client.run("systemctl disable --now postgresql pgbouncer haproxy")
	first := l.hosts[0]
	output := first.show(fmt.Sprintf("pgha-agent init --hosts %s,%s,%s --pooler --backup %s",
		first.address, l.hosts[1].address, l.hosts[2].address, sharedDir))
	l.psql = l.printedPsql(first.run("pgha-agent init"))
	for _, h := range l.hosts[1:] {
		h.run(l.printedCommand(output, "echo pgha1-"))
	}
	l.client.writeFile("/etc/pgha/ca.crt", first.run("cat /etc/pgha/ca.crt"))
	first.waitFor(countQuorumStandbys, "2")
	l.waitForPoolers(first, 3)
	first.waitFor("pghactl backup list | grep -c -m1 -w full", "1")
	l.writer = startWriter(l.client, l.cluster)
	return l
}
