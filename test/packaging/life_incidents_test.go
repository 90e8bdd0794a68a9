//go:build image

package packaging

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const troubleshootingPage = "how-to/troubleshooting.md"

// causeIncidents causes the situations of the incident pages, and runs their commands. The events report, lose-two and
// lose-all run the other ones; TestDocs_CommandsAreExecuted in test/repo checks that none is left out.
func (l *life) causeIncidents() {
	for _, incident := range []event{
		{"failover", (*life).explainFailover},
		{"etcd down", (*life).stopEtcd},
		{"no primary", (*life).forceFailover},
		{"damage", (*life).damagePages},
		{"region", (*life).promoteCluster},
		{"data lost", (*life).loseData},
	} {
		start := time.Now()
		incident.run(l)
		l.waitHealthy()
		l.writer.finishStep(incident.name)
		l.t.Logf("incident %q took %.0f s", incident.name, time.Since(start).Seconds())
	}
}

// step is a command of a page, on the host where the reader would run it.
type step struct {
	host    *host
	command string
}

// documentedOn returns a command of a page, with this cluster's paths and the address of h.
func (l *life) documentedOn(h *host, page, command string) step {
	l.t.Helper()
	adapt := strings.NewReplacer("/17/", "/"+l.major+"/", "198.51.100.11", h.address)
	return step{h, adapt.Replace(documentedIn(l.t, page, command))}
}

// with replaces a placeholder, such as the name of a member.
func (s step) with(placeholder, value string) step {
	return step{s.host, strings.Replace(s.command, placeholder, value, 1)}
}

// confirmed answers the command's question, on a terminal that script(1) provides.
func (s step) confirmed() step {
	return step{s.host, "echo y | NO_COLOR=1 script -qec '" + s.command + "' /dev/null"}
}

// prints runs the command, and reports an error unless it has this exit status and prints all of want.
func (s step) prints(status int, want ...string) string {
	t := s.host.t
	t.Helper()
	out, _ := s.host.try("(" + s.command + "); echo \"[exit status $?]\"")
	t.Logf("%s# %s\n%s", s.host.name, s.command, out[max(0, len(out)-3000):])
	unwrapped := strings.Join(strings.Fields(out), " ")
	for _, text := range append(want, fmt.Sprintf("[exit status %d]", status)) {
		if !strings.Contains(unwrapped, text) {
			t.Errorf("%s: %s did not print %q", s.host.name, s.command, text)
		}
	}
	return out
}

// waitForText repeats a command until its output contains text.
func (h *host) waitForText(command, text string) {
	h.t.Helper()
	h.waitFor(fmt.Sprintf(`out=$(%s 2>&1); [[ $out = *%q* ]] && echo ok || echo "$out"`, command, text), "ok")
}

func (l *life) explainFailover() {
	const page = troubleshootingPage
	old, standbys := l.leader()
	h := standbys[0]
	l.documentedOn(h, page, "pghactl list").prints(0, old.name+" accepts writes")
	l.documentedOn(h, page, "curl -i http://localhost:5002/primary").prints(0, "200 OK")
	l.documentedOn(h, page, "systemctl status pgha-proxy pgha-pooler").prints(0, "active (running)")

	old.vanish()
	l.writer.finishStep("power cut of " + old.name)
	l.documentedOn(h, recoveryPage, "pghactl list").prints(0, "accepts writes")
	l.documentedOn(h, recoveryPage, "pghactl backup list").prints(0)
	old.powerOn()
	l.waitHealthy()
	leader, _ := l.leader()
	l.documentedOn(h, page, "pghactl history").prints(0, old.name+" -> "+leader.name, "leader lost")
	l.documentedOn(leader, page, "journalctl -u pgha-agent --since -1h").prints(0, "failover: leader "+old.name)
	l.documentedOn(old, page, "tail -n 100 /var/lib/pgha/17/main.pgha/postgres.log").prints(0, "LOG:")
	l.documentedOn(old, page, "systemctl status pgha-agent").prints(0, "active (running)")
	l.documentedOn(h, page, "pghactl why db3 --last 20").with("db3", old.name).prints(0, "member.")
}

// stopEtcd stops a majority of etcd, and checks that the primary continues.
func (l *life) stopEtcd() {
	const page = troubleshootingPage
	leader, standbys := l.leader()
	for _, h := range standbys {
		h.run("systemctl stop --no-block pgha-etcd; systemctl kill --kill-who=main --signal=INT pgha-etcd; systemctl stop pgha-etcd")
	}
	leader.waitForText("pghactl list", "in failsafe mode")
	l.documentedOn(leader, page, "pghactl list").prints(1, leader.name+" accepts writes", "systemctl start pgha-etcd")
	l.documentedOn(leader, page, "pghactl why").prints(0, "failsafe")
	l.documentedOn(leader, page, "pghactl member list").prints(0, standbys[0].name, standbys[1].name)
	l.writer.finishStep("loss of etcd's majority")
	for _, h := range standbys {
		l.documentedOn(h, page, "systemctl status pgha-etcd").prints(3, "Active:")
		l.documentedOn(h, page, "journalctl -u pgha-etcd -n 50").prints(0, "Stopped")
		l.documentedOn(h, page, "systemctl start pgha-etcd").prints(0)
	}
}

// forceFailover loses the leader and one standby's agent together, so the other standby lacks a vote. The old leader
// returns with a commit that no standby has.
func (l *life) forceFailover() {
	const page = troubleshootingPage
	old, standbys := l.leader()
	h, stopped := standbys[0], standbys[1]
	old.run("ip link set eth0 down")
	stopped.run("systemctl stop --no-block pgha-agent")
	old.run(sql("SET synchronous_commit = local; CREATE TABLE unsent ()"))
	old.vanish()
	h.waitForText("pghactl why "+h.name, "wait_votes")
	l.documentedOn(h, page, "pghactl why").prints(0, "wait_votes")

	l.documentedOn(h, page, "pghactl failover --candidate db2").with("db2", h.name).confirmed().prints(0)
	h.expect(sql("SELECT pg_is_in_recovery()"), "f")
	h.waitForText("pghactl list", "all commits are blocked")
	l.documentedOn(h, page, "pghactl allow-unprotected").confirmed().prints(0)
	l.writer.finishStep("forced failover")

	l.documentedOn(stopped, page, "systemctl start pgha-agent").prints(0)
	old.powerOn()
	l.waitHealthy()
	h.waitFor("pghactl store get sync | grep -c waiver", "0")
	l.documentedOn(h, recoveryPage, "pghactl history").prints(0, "manual failover", old.name+" discarded")
	l.documentedOn(old, recoveryPage, "ls /var/lib/pgha/17/main.pgha/preserved").prints(0, "-rewound-wal-")
	readme := l.documentedOn(old, recoveryPage, "cat /var/lib/pgha/17/main.pgha/preserved/*-rewound-wal-*/README")
	readme.prints(0, "pg_waldump")
	step{old, readme.command + " | grep -E '^ *[^ ]*pg_waldump ' | sh 2>&1 | grep COMMIT"}.prints(0)
}

// damagePages damages both standbys. One is rebuilt, and the other repaired in place.
func (l *life) damagePages() {
	leader, standbys := l.leader()
	rebuilt, repaired := standbys[0], standbys[1]
	leader.run(sql("CREATE TABLE pages AS SELECT generate_series(1, 10000)") + " && " + sql("VACUUM FREEZE pages") +
		" && " + sql("CHECKPOINT"))
	file, lsn := leader.run(sql("SELECT pg_relation_filepath('pages')")), leader.run(sql("SELECT pg_current_wal_flush_lsn()"))
	for _, h := range standbys {
		h.waitFor(sql("SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'"), "t")
		h.run(sql("CHECKPOINT") + " && yes | dd of=" + l.dataDir() + "/" + file + " bs=512 seek=31 count=1 conv=notrunc")
	}
	check := l.documentedOn(leader, recoveryPage, "pghactl check-pages")
	check.prints(1, "failed on member "+rebuilt.name, "failed on member "+repaired.name)
	for _, h := range standbys {
		leader.waitFor(`pghactl list | tr -s ' \n' ' ' | grep -cE '(CRITICAL|WARNING):[^[]*`+h.name+`[^[]*\[data_damaged'`, "1")
	}

	l.documentedOn(leader, recoveryPage, "pghactl reinit db2 --wait").with("db2", rebuilt.name).confirmed().prints(0)
	rebuilt.waitFor(sql("SELECT count(*) FROM pages"), "10000")
	l.readPreserved(rebuilt)
	leader.run(sql("DROP TABLE pages"))
	repaired.waitFor(sql("SELECT to_regclass('pages') IS NULL"), "t")
	l.documentedOn(leader, recoveryPage, "pghactl acknowledge-damage db2").with("db2", repaired.name).confirmed().prints(0)
	leader.waitFor("pghactl list | grep -c data_damaged", "0")
	check.prints(0)

	// A standby that cannot start is rebuilt, too.
	l.waitHealthy()
	repaired.run("systemctl stop pgha-agent && rm " + l.dataDir() + "/global/pg_filenode.map && systemctl start pgha-agent")
	leader.waitFor("pghactl why "+repaired.name+" >/dev/null && echo ok", "ok")
	l.documentedOn(leader, troubleshootingPage, "pghactl reinit db3 --wait").with("db3", repaired.name).confirmed().prints(0)
	repaired.waitFor(sql("SELECT pg_is_in_recovery()"), "t")
}

// promoteCluster makes this cluster a standby cluster of its repository, whose source is gone, and promotes it.
// TestBackup_RunbookRegion runs the same commands with two clusters.
func (l *life) promoteCluster() {
	h := l.hosts[0]
	h.waitFor("pghactl backup list | grep -cm1 -E '^[0-9-]+F '", "1")
	h.waitFor("pghactl operations list | grep -c running", "0")
	h.show("pghactl demote-cluster --force --restore-command pgha.backup")
	h.waitForText("pghactl list", "Standby Leader")
	l.documentedOn(h, recoveryPage, "pghactl promote-cluster --force").prints(0)
	l.documentedOn(h, recoveryPage, "pghactl backup now").prints(0)
}

// loseData deletes the data of all members, and restores it on the same hosts.
func (l *life) loseData() {
	leader, standbys := l.leader()
	passphrase := leader.run("sed -n s/^repo1-cipher-pass=//p /etc/pgbackrest/conf.d/pgha.conf")
	decode := l.documentedOn(leader, recoveryPage, "head -n 1 | cut -d. -f2 | basenc -d --base64url 2>/dev/null")
	leader.expect("echo "+strings.Fields(l.join)[1]+" | "+decode.command+" | grep -cF -e '"+passphrase+"'", "1")

	l.client.run("systemctl stop writer")
	segment := leader.run(sql("SELECT pg_walfile_name(pg_switch_wal())"))
	leader.waitFor(sql("SELECT last_archived_wal >= '"+segment+"' FROM pg_stat_archiver"), "t")
	for _, h := range slices.Concat(standbys, []*host{leader}) {
		h.run("systemctl stop pgha-agent && rm -r " + l.dataDir())
		h.writeFile(localFile, l.network.example("disaster-recovery.md", "yaml"))
	}
	l.documentedOn(leader, recoveryPage, "pghactl remove main --force").prints(0)
	for _, h := range l.hosts {
		l.documentedOn(h, recoveryPage, "systemctl enable --now pgha-agent").prints(0)
	}
	l.waitHealthy()
	l.documentedOn(leader, recoveryPage, "pghactl backup adopt --force").prints(0)
	l.documentedOn(leader, recoveryPage, "pghactl backup list").prints(0)
	for _, h := range l.hosts { // later events expect the files of init
		h.run("rm " + localFile + " && systemctl reload pgha-agent")
	}
	l.client.run("systemd-run --unit writer bash /root/writer.sh")
}
