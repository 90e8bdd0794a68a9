//go:build image

package packaging

import "strings"

// addPassiveMembers adds a delayed and a report-only member while a voter is down, and removes them again.
func (l *life) addPassiveMembers() {
	l.waitHealthy()
	leader, standbys := l.leader()
	delayed, reports := l.network.addInstalled("delayed"), l.network.addInstalled("reports")
	passive := []*host{delayed, reports}
	const servers = "pghactl show-config | grep -w servers"
	counted := leader.run(servers)

	standbys[0].vanish()
	join := l.withToken(documentedIn(l.t, membersPage, "pgha-agent init --token - --join --delay 1h"))
	delayed.expectRefusal(join+" --replace "+standbys[0].name, "cannot replace the etcd voter")
	delayed.show(join)
	reports.show(l.withToken(documentedIn(l.t, membersPage, "pgha-agent init --token - --join --report-only")))
	standbys[0].powerOn()
	leader.waitFor("pghactl list | grep -c '^etcd: 3 of 3'", "1")
	leader.waitFor(sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND backend_start < "+
		"now() - interval '10s' AND application_name NOT LIKE 'pg_base%'"), "4")
	leader.waitFor(countQuorumStandbys, "2")
	for _, h := range passive {
		h.expect("systemctl is-enabled pgha-etcd", "disabled")
		leader.expect(sql("SELECT sync_state FROM pg_stat_replication WHERE application_name = '"+h.name+"'"), "async")
		leader.expectFailure("pghactl switchover --force --candidate "+h.name, "nofailover")
	}
	leader.expect(servers, counted)
	leader.expectRefusal("pgha-agent init --delay 1h", "an ordinary member")
	leader.expectFailure("pgha-agent rotate-token --force", "is delayed")

	// The read ports avoid both, even on their own hosts.
	for _, h := range passive {
		for _, port := range []string{"5001", "6433"} {
			read := strings.Fields(l.psql)[0] + " psql -XAt -h " + h.address + " -p " + port +
				" -U app app -c 'SELECT host(inet_server_addr())'"
			l.client.waitFor(read+" >/dev/null && echo ok", "ok")
			for address := range strings.FieldsSeq(l.client.run("for i in $(seq 12); do " + read + "; done")) {
				if address == delayed.address || address == reports.address {
					l.t.Errorf("port %s of %s leads to %s", port, h.name, address)
				}
			}
		}
	}

	const exists = "SELECT to_regclass('recent') IS NOT NULL"
	leader.run(sql("CREATE TABLE recent ()"))
	reports.waitFor(sql(exists), "t")
	delayed.waitFor(sql("SELECT pg_last_wal_receive_lsn() >= '"+leader.run(sql("SELECT pg_current_wal_lsn()"))+"'"), "t")
	delayed.expect(sql(exists), "f")
	delayed.show("pgha-agent init --report-only")
	delayed.waitFor(sql(exists), "t")
	leader.run(sql("DROP TABLE recent"))

	for _, h := range passive {
		h.run("systemctl disable --now pgha-agent")
		leader.waitFor("pghactl member remove --force "+h.name+" >/dev/null 2>&1 && echo ok", "ok")
	}
	l.discard(passive...)
	l.waitHealthy()
	leader.expect(servers, counted)
	l.writer.finishStep("a delayed and a report-only member")
}
