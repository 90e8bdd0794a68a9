//go:build image

package packaging

import (
	"slices"
	"strings"
)

// loseTwo loses the leader and a standby. The survivor continues, and gets one new host and one that returns.
func (l *life) loseTwo() {
	l.waitHealthy()
	leader, standbys := l.leader()
	survivor, standby := standbys[0], standbys[1]
	command := documentedIn(l.t, recoveryPage, "pgha-agent recover")
	survivor.run("pghactl account add survivor --role viewer && pghactl edit-config --force -p work_mem=17MB")
	survivor.expectRefusal(command+" --force", "etcd has a quorum")
	added := l.network.addInstalled("heir")

	// The survivor becomes the only standby that confirms commits, so no acknowledged row may be missing.
	standby.vanish()
	l.writer.finishStep("loss of " + standby.name)
	leader.run("systemctl stop --no-block pgha-etcd && systemctl kill --kill-who=main --signal=INT pgha-etcd")
	survivor.waitFor("pghactl list 2>&1 | tr -s ' \n' ' ' | grep -c 'systemctl start pgha-etcd'", "1")
	survivor.expectRefusal(command+" --force", "another host responds")
	leader.vanish()
	survivor.vanish() // after a restart without a quorum, its etcd serves no request
	survivor.powerOn()
	survivor.waitFor("pghactl list 2>&1 | tr -s ' \n' ' ' | grep -c 'pgha-agent recover'", "1")
	survivor.show("pghactl list; pghactl failover --force --candidate " + survivor.name + "; true")
	survivor.expectRefusal(command, "Its WAL was last written at")

	// The first run is interrupted when it has replaced etcd.
	survivor.show("mkfifo out; " + command + " --force >out & sed '/^Started pgha-etcd/q' out; kill $!; rm out")
	output := survivor.show(command + " --force")
	l.hosts = []*host{survivor}
	l.writer.finishStep("recovery on " + survivor.name)
	survivor.expectRefusal(command+" --force", "etcd has a quorum")
	survivor.expect(sql("SHOW work_mem"), "17MB")
	survivor.expect("pghactl account list | grep -c ^survivor", "1")
	survivor.expect(`pghactl store get pgha/events | grep -o -e 17MB -e "etcd's majority" | uniq | wc -l`, "2")
	survivor.show("pghactl list; pghactl account remove survivor --force")

	join := l.printedJoin(output)
	shown := documentedIn(l.t, recoveryPage, "pgha-agent init --token - --join")
	if !strings.HasSuffix(join, " | "+shown) {
		l.t.Errorf("recover printed %q, but the page has %q", join, shown)
	}
	added.show(join)
	standby.powerOn()
	leader.powerOn()
	for _, h := range []*host{leader, standby} {
		// A host that finds the old etcd without a quorum follows the new one directly.
		h.waitFor("{ journalctl -b -u pgha-agent | grep -q store.superseded || "+
			"pghactl list | grep -q '^"+h.name+" .*streaming'; } && echo ok", "ok")
	}
	leader.show(join)
	standby.vanish()
	// A standby that has registered in the new etcd is missing until it is removed.
	survivor.waitFor("pghactl member remove --force "+standby.name+" >/dev/null 2>&1; "+
		"pghactl list | grep -cw "+standby.name, "0")
	l.hosts = []*host{survivor, added, leader}
	l.waitForgotten(standby)
	l.documentedOn(survivor, recoveryPage, "pghactl store delete pgha/notices").confirmed().prints(0)
	survivor.expect("pghactl store get sync | grep -c waiver", "0")
	output = survivor.show("pgha-agent init")
	l.join, l.psql = l.printedJoin(output), l.reconnect(output)
	l.cutPowerOf(survivor)
}

// readPreserved starts a copy of the data directory that h has preserved last, and queries it.
func (l *life) readPreserved(h *host) {
	const page = recoveryPage
	preserved := h.run("ls " + l.dataDir() + ".pgha/preserved | grep -E -e '-(replaced|nothing-lost)$' | tail -n 1")
	script := []string{"runuser -u postgres -- sh -e <<'END'"}
	for _, s := range []step{
		l.documentedOn(h, page, "cp -a /var/lib/pgha/17/main.pgha/preserved/TIME-replaced /var/tmp/former"),
		l.documentedOn(h, page, "cd /var/tmp/former"),
		l.documentedOn(h, page, "rm -rf standby.signal postmaster.pid postgresql.auto.conf pg_replslot/*"),
		l.documentedOn(h, page, `printf '%s\n' port=5499 "listen_addresses=''" max_worker_processes=0 > postgresql.conf`),
		l.documentedOn(h, page, "echo 'local all postgres peer' > pg_hba.conf"),
		l.documentedOn(h, page, "/usr/lib/postgresql/17/bin/pg_ctl start -D . -l log"),
		l.documentedOn(h, page, "psql -p 5499 app").with("app", `app -XAtc "SELECT 'port ' || setting FROM pg_settings `+
			`WHERE name = 'port'"`),
	} {
		script = append(script, s.with("TIME-replaced", preserved).command)
	}
	script = append(script, "/usr/lib/postgresql/"+l.major+"/bin/pg_ctl stop -D .", "rm -r /var/tmp/former", "END\n")
	step{h, "cd / && " + strings.Join(script, "\n")}.prints(0, "port 5499")
}

// useWitness replaces a server by a witness, and in the end the witness by a server.
func (l *life) useWitness() {
	l.waitHealthy()
	leader, standbys := l.leader()
	standby, lost := standbys[0], standbys[1]
	witness := l.network.boot("small", "pgha-test-host")
	witness.upload(oldPackage)
	witness.run("userdel postgres; groupdel postgres; dpkg --install pgha_*.deb")
	witness.expect("id -u postgres 2>/dev/null; ls /usr/lib/postgresql/*/bin/postgres /usr/sbin/haproxy 2>/dev/null", "")
	join := l.documentedJoin(" --witness")
	witness.expectFailure(join, "already has three working voters")
	leader.expectRefusal(join, "this host is a server")

	lost.vanish()
	if out := witness.show(join + " --replace " + lost.name); !strings.Contains(out, "With one server left, commits continue") {
		l.t.Error("init did not state the guarantees of two servers")
	}
	l.hosts = []*host{leader, standby}
	l.waitHealthy()
	witness.expect("pghactl show-config | grep -c 'servers: 2'", "1")
	l.waitForgotten(lost)
	witness.expect(join+` -o json | grep -c '"changed": false'`, "1")
	witness.waitFor("grep -cwF "+witness.address+" /var/lib/pgha/etcd/etcd_members", "1")
	witness.expectFailure("pgha-agent recover --force", "this host is a witness")
	witness.show("pghactl list; pghactl member list; pgha-agent init")
	leader.expect("(pgha-agent init; pghactl poolers) | grep -cwF "+witness.address, "0")

	witness.expectFailure("pgha-agent rotate-token --force", "this host is a witness")
	leader.run("systemd-run --collect bash -c 'pgha-agent rotate-token --force >/root/rotation 2>&1; echo $? >/root/rotated'")
	leader.waitFor("grep -c 'Waiting for the witness' rotation", "1")
	l.join = l.printedJoin(leader.run("cat rotation"))
	witness.show(l.join)
	leader.waitFor("cat rotated", "0")
	leader.show("cat rotation")
	leader.expect("grep -o 'pgha1-[^ ]*' rotation | uniq | wc -l", "1")
	l.client.writeFile("/etc/pgha/ca.crt", leader.run("cat /etc/pgha/ca.crt"))
	l.writer.finishStep("rotation of the token")
	l.waitHealthy()

	l.cutPowerOf(leader)
	witness.run("dpkg --install pgha_*.deb")
	witness.vanish()
	l.writer.finishStep("power cut of the witness")
	leader.waitFor("pghactl list | tr -s ' \n' ' ' | grep -c -e '--join --token - --witness'", "1")
	leader.show("pghactl list")
	witness.powerOn()
	l.waitHealthy()

	witness.run("dpkg --purge pgha")
	witness.vanish()
	added := l.network.addInstalled("third")
	added.show(l.documentedJoin("") + " --replace small-witness")
	l.hosts = slices.Concat(l.hosts, []*host{added})
	l.waitForgotten(witness)
	leader.waitFor("pghactl show-config | grep -c 'servers: 3'", "1")
	output := leader.run("pgha-agent init")
	l.join, l.psql = l.printedJoin(output), l.reconnect(output)
	l.cutPower()
}
