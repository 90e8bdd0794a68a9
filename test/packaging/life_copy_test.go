//go:build image

package packaging

import "strings"

// makeStagingCopy copies the running cluster at a time. The cluster has a subscription whose slot is idle meanwhile, so
// that the copy could consume it.
func (l *life) makeStagingCopy() {
	l.waitHealthy()
	leader, _ := l.leader()
	leader.waitFor("pghactl backup list | grep -cm1 -E '^[0-9-]+F '", "1")
	publisher := l.network.addInstalled("publisher")
	publisher.run("pg_conftool set listen_addresses '*' && pg_conftool set wal_level logical && " +
		"echo 'host all all samenet trust' >>$(echo /etc/postgresql/*/main/pg_hba.conf) && " +
		"pg_conftool set log_connections on && systemctl restart postgresql@" + l.major + "-main")
	publisher.run(sql("CREATE TABLE feed (id int); CREATE PUBLICATION feed FOR TABLE feed"))
	leader.run(sql("CREATE TABLE feed (id int)"))
	leader.run(sql("CREATE SUBSCRIPTION feed CONNECTION 'host=" + publisher.address + " user=postgres' PUBLICATION feed"))
	leader.waitFor(sql("SELECT srsubstate FROM pg_subscription_rel"), "r")
	rows := l.writer.progress()[l.writer.first:]
	target := leader.run(sql("SELECT now()"))
	leader.run(sql("ALTER SUBSCRIPTION feed DISABLE"))
	leader.run(sql("CREATE TABLE later ()"))
	leader.waitArchived()
	publisher.run(sql("INSERT INTO feed VALUES (1)"))

	hosts := []*host{l.network.addInstalled("stage1"), l.network.addInstalled("stage2")}
	first := hosts[0]
	create := l.withToken(documentedIn(l.t, "how-to/restore.md",
		"pgha-agent init --copy --hosts 198.51.100.21,198.51.100.22 --cluster staging --token -"), hosts...)
	first.expectRefusal(create+" --to-time '2001-01-01 00:00Z'", "--to-time can be from")
	first.expectRefusal(create+" --cluster main", "the name of the source")
	for _, h := range hosts { // any write to the repository now fails
		h.run("mount -o remount,bind,ro " + sharedDir)
	}
	create += " --to-time '" + target + "'"
	hosts[1].run(l.printedJoin(first.show(create)))
	first.waitFor(countQuorumStandbys, "1")
	first.expect(create+` -o json | grep -c '"changed": false'`, "1")

	staging := &cluster{t: l.t, hosts: hosts}
	staging.psql = staging.printedPsql(first.run("pgha-agent init"))
	first.waitFor(staging.query("SELECT 1"), "1")
	(&writer{host: first, cluster: staging}).expectStored(rows)
	first.expect(sql("SELECT to_regclass('later') IS NULL"), "t")
	l.checkPrintedPasswords(first)
	first.expectFailure(strings.Fields(l.psql)[0]+" psql -h "+first.address+" -U app app -c ''", "password authentication failed")
	first.expect("pghactl show-config | grep -c backup", "0")
	for _, h := range hosts {
		h.expect("grep -rls cipher-pass /etc/pgha /etc/pgbackrest", "")
		publisher.expect("cat /var/log/postgresql/*.log | grep -cF 'host="+h.address+" '", "0")
	}
	publisher.expect("cat /var/log/postgresql/*.log | grep -cm1 -F 'host="+leader.address+" '", "1")

	// Even the removal of the copy's subscription leaves the source its slot and its changes.
	primary, _ := (&life{cluster: staging}).leader()
	primary.run(sql("DROP SUBSCRIPTION feed"))
	leader.run(sql("ALTER SUBSCRIPTION feed ENABLE"))
	leader.waitFor(sql("SELECT count(*) FROM feed"), "1")
	leader.run(sql("DROP SUBSCRIPTION feed"))
	leader.run(sql("DROP TABLE feed, later"))
	leader.waitArchived()
	l.writer.finishStep("staging copy")
	l.discard(append(hosts, publisher)...)
}
