//go:build image

package packaging

import (
	"fmt"
	"strings"
)

const sitesPage = "how-to/standby-cluster.md"

// withToken returns command with the cluster's token on its standard input, and the hosts in place of the documented ones.
func (l *life) withToken(command string, hosts ...*host) string {
	for i, h := range hosts {
		command = strings.Replace(command, fmt.Sprint("198.51.100.", 21+i), h.address, 1)
	}
	return "echo " + strings.Fields(l.join)[1] + " | " + command
}

// discard removes hosts that no later event needs.
func (l *life) discard(hosts ...*host) {
	for _, h := range hosts {
		h.vanish()
		mustPodman(l.t, "rm", "--force", h.container())
	}
}

// useSecondSite creates a second site, moves the writes there and back, and removes the site.
func (l *life) useSecondSite() {
	l.waitHealthy()
	near := l.hosts[0]
	near.run("pghactl edit-config --force -p work_mem=23MB")
	far := l.spareHosts("dr")
	create := l.withToken(documentedIn(l.t, sitesPage,
		"pgha-agent init --standby --hosts 198.51.100.21,198.51.100.22,198.51.100.23 --token -"), far...)

	far[1].expectRefusal(create, "is not the first")
	library := far[0].run("echo /usr/lib/postgresql/*/lib/pg_stat_statements.so")
	far[0].run("mv " + library + " /root")
	far[0].expectRefusal(create, "the library pg_stat_statements")
	far[0].run("mv /root/pg_stat_statements.so " + library)
	near.expect("pghactl show-config | grep -c cluster_type", "0")

	enter := l.printedJoin(far[0].show(create))
	for _, h := range far[1:] {
		h.run(enter)
	}
	waitFollowing := func(hosts []*host) {
		hosts[0].waitFor(`pghactl list -o json | grep -c '"state": "streaming"'`, "2")
		for _, h := range hosts { // otherwise it would retain WAL
			h.waitFor(sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'main'"), "0")
		}
	}
	waitFollowing(far)
	far[0].expect(create+` -o json | grep -c '"changed": false'`, "1")
	far[1].expectRefusal(l.documentedJoin(""), "the cluster's other site")
	near.expectFailure("pgha-agent rotate-token --force", "has a second site")
	near.run(enter + " --other-site")
	near.expect("pghactl -c /etc/pgha/other-site.yml list | grep -cm1 "+far[0].name, "1")

	// The writer of both sites has the first one's password and CA certificate.
	var servers []string
	for _, h := range append(far[:3:3], l.hosts...) {
		servers = append(servers, h.address+":5432")
	}
	original := l.psql
	l.useConnection(strings.Fields(original)[0] + " psql 'postgresql://app@" + strings.Join(servers, ",") +
		"/app?sslmode=verify-full&sslrootcert=/etc/pgha/ca.crt&target_session_attrs=read-write&connect_timeout=2'")

	far[1].show(documentedIn(l.t, sitesPage,
		"pghactl -c /etc/pgha/other-site.yml demote-cluster --promote /etc/pgha/pgha.yml") + " --force")
	l.writer.finishStep("switchover to the second site")
	waitFollowing(l.hosts)
	promoted := &life{cluster: &cluster{t: l.t, hosts: far}}
	promoted.waitHealthy()
	l.client.expect(l.query("SHOW work_mem"), "23MB")
	primary, _ := promoted.leader()
	primary.waitArchived()

	far[2].show(documentedIn(l.t, sitesPage, "pghactl demote-cluster --promote /etc/pgha/other-site.yml") + " --force")
	l.writer.finishStep("switchover back to the first site")
	waitFollowing(far)
	l.waitHealthy()
	primary, _ = l.leader()
	primary.waitArchived()

	l.useConnection(original)
	l.discard(far...)
	near.run("pghactl edit-config --force -s slots.main=null -p work_mem=null")
	primary.waitFor(sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'main'"), "0")
}

// useConnection restarts the writer with another command for psql. Its acknowledged rows remain to be checked.
func (l *life) useConnection(psql string) {
	_, rest, _ := strings.Cut(l.client.run("cat writer.sh"), " -XAtq ")
	l.client.run("systemctl stop writer; systemctl reset-failed")
	l.client.writeFile("writer.sh", "while sleep 0.05; do\n    "+psql+" -XAtq "+rest)
	l.client.run("systemd-run --unit writer bash /root/writer.sh")
	l.psql = psql
	l.writer.progress()
}

// waitArchived waits until this primary has archived all that it has written so far.
func (h *host) waitArchived() {
	h.t.Helper()
	segment := h.run(sql("SELECT pg_walfile_name(pg_switch_wal())"))
	h.waitFor(sql("SELECT last_archived_wal >= '"+segment+"' FROM pg_stat_archiver"), "t")
}
