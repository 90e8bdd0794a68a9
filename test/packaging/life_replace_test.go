//go:build image

package packaging

import (
	"regexp"
	"strings"
)

const (
	membersPage   = "how-to/members.md"
	planningPage  = "planning.md"
	countWarnings = `pghactl list -o json | grep -c '"code": "no_fault_tolerance"'`
)

// documentedJoin returns a command of the guides with the cluster's token.
func (l *life) documentedJoin(flags string) string {
	page := membersPage
	if strings.Contains(flags, "--witness") {
		page = planningPage
	}
	command := documentedIn(l.t, page, "pgha-agent init --token - --join"+flags)
	return "echo " + strings.Fields(l.join)[1] + " | " + command
}

// replaceHost replaces a lost host by one with a new address, and then another by a member that ran no etcd.
func (l *life) replaceHost() {
	l.waitHealthy()
	leader, standbys := l.leader()
	lost, retired := standbys[0], standbys[1]
	added, spare := l.network.addInstalled("new1"), l.network.addInstalled("new2")
	leader.expect(countWarnings, "0")
	added.expectRefusal(l.documentedJoin("")+" --replace "+lost.name, "this member is running")
	added.expectRefusal(l.documentedJoin("")+" --address "+lost.address, "has this address")

	lost.vanish()
	added.expectRefusal(l.documentedJoin(""), "add --replace "+lost.name)
	leader.expect(countWarnings, "1")
	leader.show("pghactl list")
	added.show("echo y | script -qec '" + l.documentedJoin("") + "' /dev/null") // script(1) provides a terminal
	l.hosts = []*host{leader, retired, added}
	l.waitForgotten(lost)
	l.writer.finishStep("replacement of " + lost.name)
	added.expect(l.documentedJoin("")+` -o json | grep -c '"changed": false'`, "1")

	// A fourth host runs no etcd, until a voter is removed.
	spare.show(l.documentedJoin(""))
	spare.expect("systemctl is-enabled pgha-etcd", "disabled")
	leader.waitFor(countQuorumStandbys, "3")
	retired.run(documentedIn(l.t, membersPage, "systemctl disable --now pgha-agent pgha-etcd"))
	leader.waitFor("pghactl member remove --force "+retired.name+" >/dev/null 2>&1 && echo ok", "ok")
	retired.vanish()
	leader.waitFor("pghactl list | grep -c 'run on "+spare.name+": pgha-agent init --join'", "1")
	leader.show("pghactl list")
	spare.show(documentedIn(l.t, membersPage, "pgha-agent init --join"))
	l.hosts = []*host{leader, added, spare}
	l.waitForgotten(retired)
	l.writer.finishStep("promotion of " + spare.name + " to a voter")

	// The replaced host returns, and does not vote again.
	lost.powerOn()
	lost.waitFor("systemctl show -P StatusText pgha-etcd | grep -c 'was removed'", "1")
	leader.waitFor(countQuorumStandbys, "3")
	leader.expect("pghactl list | grep -v learner | grep -c '^etcd: 3 of 3'", "1")
	leader.waitFor("pghactl store get pgha/removed_members | grep -cw "+lost.name, "0") // it is expected again
	lost.run("systemctl disable --now pgha-agent pgha-etcd")
	lost.vanish()
	leader.waitFor("pghactl member remove --force "+lost.name+" >/dev/null 2>&1 && echo ok", "ok")
	l.waitForgotten(lost)

	// No other host in the files of the first leader is left. It loses its etcd data, too.
	output := leader.show("pgha-agent init")
	l.join, l.psql = l.printedJoin(output), l.reconnect(output)
	l.cutPowerOf(added)
	leader.run("rm -r /var/lib/pgha/etcd/etcd.joined && mv /var/lib/pgha/etcd/etcd /var/lib/pgha/etcd/lost")
	l.cutPowerOf(leader)
	leader.waitFor(l.through(leader), "f")
	l.cutPower()
}

// waitForgotten waits until the cluster is healthy, and no output has a trace of a removed host.
func (l *life) waitForgotten(removed *host) {
	l.t.Helper()
	l.waitHealthy()
	const outputs = "(pghactl list; pghactl member list; pghactl poolers; pgha-agent init) | "
	for _, h := range l.hosts {
		h.waitFor(outputs+"grep -wF -e 'one more failure' -e "+removed.name+" -e "+removed.address, "")
	}
}

// reconnect gives the writer the string in the output of init, with the password that it has, and returns its command.
func (l *life) reconnect(output string) string {
	l.t.Helper()
	url := regexp.MustCompile(`postgresql://[^'\s]+`)
	old, current := url.FindString(l.psql), url.FindString(output[strings.LastIndex(output, "    postgresql://"):])
	script := l.client.run("cat writer.sh")
	l.client.writeFile("/root/writer.sh", strings.Replace(script, old, current, 1))
	l.client.run("systemctl stop writer; systemctl reset-failed; systemd-run --unit writer bash /root/writer.sh")
	return strings.Replace(l.psql, old, current, 1)
}

// through returns a command that prints "f" if the proxy on a host leads to the primary.
func (l *life) through(h *host) string {
	return regexp.MustCompile(`@[^/]+/`).ReplaceAllString(l.query("SELECT pg_is_in_recovery()"), "@"+h.address+":5000/")
}

// repairFiles deletes and edits the generated files of the leader.
func (l *life) repairFiles() {
	l.waitHealthy()
	h, _ := l.leader()
	const sums = "cd /etc/pgha && cksum pgha.yml cluster.secret ca.crt pooler.env pooler/password ../pgbackrest/conf.d/pgha.conf"
	before := h.run("pgha-agent init >/dev/null; " + sums)
	h.run("cd /etc/pgha && rm -r pgha.yml cluster.secret ca.crt pooler.env pooler ../pgbackrest/conf.d/pgha.conf")
	h.show("pgha-agent init | grep -e ^Wrote -e ^Reloaded")
	h.expect(sums, before)

	h.run("echo 'tags: {clonefrom: true}' >>/etc/pgha/pgha.yml")
	h.expect("pgha-agent init 2>&1 >/dev/null | grep -c -e '^-tags' -e 'was edited'", "2")
	h.expectRefusal("pgha-agent init --pooler", "pgha.local.yml")
	h.expectRefusal("pgha-agent rotate-token --force", "was edited")
	h.run("pgha-agent init --force && grep clonefrom /etc/pgha/pgha.yml.edited && rm /etc/pgha/pgha.yml.edited")
	h.expect(sums, before)

	// The rebuilt description changes only pgha.yml, which loses its section bootstrap.
	others := strings.Replace(sums, " pgha.yml", "", 1)
	before, token := h.run(others), h.run("pgha-agent init | grep -o 'pgha1-[^ ]*' | head -n 1")
	h.run("truncate -s 100 /etc/pgha/host.json")
	h.waitFor("pghactl list | grep -c host_file_damaged", "1")
	h.expectRefusal("pgha-agent rotate-token --force", "to rebuild it")
	h.show("echo " + token + " | pgha-agent init --token -")
	h.waitFor("pghactl list | grep -c host_file_damaged", "0")
	h.expect(others, before)
	l.waitHealthy()
	l.writer.expectNoError("repair of the files")
}

// moveHost gives a standby another address, makes it the leader there, and moves it back as the leader.
func (l *life) moveHost() {
	l.waitHealthy()
	_, standbys := l.leader()
	h := standbys[0]
	command := documentedIn(l.t, membersPage, "pgha-agent init --address 198.51.100.21")
	move := func(to string) {
		command := strings.Replace(command, "198.51.100.21", to, 1)
		h.expectRefusal(command+" --force", "not an address of this host")
		h.run("ip address del " + h.address + "/24 dev eth0 && ip address add " + to + "/24 dev eth0")
		from := h.address
		h.address = to
		h.show(command + " --force")
		h.waitFor("pghactl member list | grep -cwF "+from, "0")
		l.waitHealthy()
		h.waitFor("pghactl list | grep -ci -e pending -e 'certificate'", "0")
		l.client.waitFor(l.through(h), "f")
		l.client.waitFor(strings.Replace(l.through(h), ":5000/", ":6432/", 1), "f")
	}
	original := h.address
	move(l.network.address(210))
	h.show("pghactl switchover --force --candidate " + h.name)
	l.writer.finishStep("switchover to the moved " + h.name)
	move(original) // a container returns to this address when it boots
	l.writer.finishStep("move of the leader")
}
