//go:build image

package packaging

import (
	"encoding/base64"
	"fmt"
	"regexp"
	"strings"
)

const rotatePage = "how-to/tls.md"

// thief has the old token's credentials, on the client's host.
type thief struct {
	*host
	passwords map[string]string // by role, and "pgha" for the REST API
}

func (l *life) stealCredentials(from *host) thief {
	config := from.run("cat /etc/pgha/pgha.yml")
	t := thief{l.client, map[string]string{
		"admin": from.run(`pgha-agent init -o json | sed -n 's/.*"admin_password": "\(.*\)".*/\1/p'`),
	}}
	for _, m := range regexp.MustCompile(`username: "?(\w+)"?\s+password: "(\w+)"`).FindAllStringSubmatch(config, -1) {
		t.passwords[m[1]] = m[2]
	}
	t.passwords["pgha_pooler"] = from.run("cat /etc/pgha/pooler/password")
	t.writeFile("/root/stolen.pem", from.run("cat /var/lib/pgha/*/main.pgha/tls/member.pem"))
	t.run("chmod 600 /root/stolen.pem")
	return t
}

func (t thief) psql(h *host, role, options string) string {
	return fmt.Sprintf("PGPASSWORD=%s psql -XAtw 'host=%s user=%s dbname=postgres sslmode=require %s'",
		t.passwords[role], h.address, role, options)
}

// requests returns commands that print 1 if etcd or the REST API accepts a stolen credential, and otherwise 0.
func (t thief) requests(h *host) []string {
	get := func(port, path, header, flags string) string {
		return fmt.Sprintf(`printf 'GET %s HTTP/1.0\r\n%s\r\n' | openssl s_client -quiet -connect %s:%s %s 2>&1 | `+
			`grep -ac '^HTTP/1.. 200'`, path, header, h.address, port, flags)
	}
	login := base64.StdEncoding.EncodeToString([]byte("pgha:" + t.passwords["pgha"]))
	return []string{
		get("2379", "/version", "", "-cert stolen.pem"), get("8008", "/pgha/passwords", "", "-cert stolen.pem"),
		get("8008", "/pgha/accounts", "Authorization: Basic "+login+`\r\n`, ""),
	}
}

// hold opens a session that repeats a statement until the server ends it, and returns the file of its output.
func (t thief) hold(name, psql, statement string) string {
	file := "/root/" + name + ".out"
	t.writeFile("/root/"+name+".sh", fmt.Sprintf("while echo %q; do sleep 1; done | %s -v ON_ERROR_STOP=1 >%s 2>&1\n"+
		"echo session ended >>%[3]s", statement+";", psql, file))
	t.run("systemd-run --collect bash /root/" + name + ".sh")
	t.waitFor("test -s "+file+" && echo open", "open")
	t.expect("grep -i -e error -e ended "+file, "")
	return file
}

// rotateToken rotates under the sessions of an intruder. The first attempt is killed while the members trust both CAs.
func (l *life) rotateToken() {
	t := l.t
	l.waitHealthy()
	leader, standbys := l.leader()
	command := documentedIn(t, rotatePage, "pgha-agent rotate-token")
	oldJoin, oldSecret := l.documentedJoin(""), leader.run("cat /etc/pgha/cluster.secret")
	const stolen = "sslcert=/root/stolen.pem sslkey=/root/stolen.pem"

	leader.run(sql("CREATE ROLE backdoor LOGIN SUPERUSER"))
	leader.expectFailure(command+" </dev/null", "backdoor")
	leader.run(sql("DROP ROLE backdoor"))
	standbys[1].run("systemctl stop pgha-agent")
	leader.expectFailure(command+" --force", "pghactl member remove "+standbys[1].name)
	standbys[1].run("systemctl start pgha-agent")
	l.client.expectFailure(command+" --force", "run this command on a member")
	leader.expect("cat /etc/pgha/cluster.secret", oldSecret)
	l.waitHealthy()
	l.writer.finishStep("refusals of the rotation")

	th := l.stealCredentials(leader)
	for _, request := range th.requests(leader) {
		th.expect(request, "1")
	}
	const read = "SELECT pg_read_file('/etc/pgha/cluster.secret')"
	held := []string{
		th.hold("primary", th.psql(leader, "postgres", stolen), read),
		th.hold("standby", th.psql(standbys[0], "postgres", stolen), read),
		th.hold("replicator", th.psql(leader, "replicator", stolen+" replication=true"), "IDENTIFY_SYSTEM"),
		th.hold("admin", th.psql(leader, "admin", ""), "SELECT 1"),
		th.hold("lookup", th.psql(leader, "pgha_pooler", ""), "SELECT 1"),
		th.hold("console", th.psql(leader, "pgha_pooler", "port=6432 dbname=pgbouncer"), "SHOW VERSION"),
	}
	const started = "SELECT pg_postmaster_start_time(), pg_is_in_recovery()"
	before := leader.run(sql(started))

	standbys[0].run("systemd-run --unit rotation -p StandardError=file:/root/rotation.out " + command + " --force")
	standbys[0].run(`timeout 100 sh -c "until grep -q 'accept the new CA' rotation.out; do sleep 0.1; done"; ` +
		"systemctl kill -s KILL rotation")
	leader.waitFor(`pghactl list -o json | grep -c -m1 token_rotation_unfinished`, "1")
	th.expectFailure(th.psql(leader, "postgres", stolen)+" -c 'SELECT 1'", "password authentication failed")
	leader.waitFor(command+" </dev/null 2>&1 | grep -c 'required without a terminal'", "1") // etcd may still be restarting

	output := leader.show("echo y | script -qec '" + command + "' /dev/null | tr -d '\\r'")
	token := l.printedCommand(output, "pgha1-")
	l.writer.expectNoError("rotation of the token")
	leader.expect(sql(started), before)
	for _, file := range held {
		th.waitFor("tail -n 1 "+file, "session ended")
	}
	th.expect("cat "+held[0]+" "+held[1]+" | grep -o 'pgha1-.*' | sort -u", oldSecret)
	l.expectLockedOut(th, stolen)

	secret, _, _ := strings.Cut(token, ".")
	for _, h := range l.hosts {
		h.expect("cat /etc/pgha/cluster.secret", secret)
		h.expect("grep -rlF -e "+th.passwords["postgres"]+" -e "+th.passwords["pgha_pooler"]+" /etc/pgha", "")
	}
	if l.join = l.printedJoin(standbys[1].run("pgha-agent init")); !strings.Contains(l.join, secret) {
		t.Error("a standby prints the old token")
	}
	leader.expect(asAdmin(l.query("SELECT current_user")), "admin")
	leader.expect("pghactl history | grep -c -m1 ' rotated the token'", "1")
	leader.waitFor(`pghactl list -o json | grep -c token_rotation_unfinished`, "0")
	leader.show("pghactl list")
	l.joinAfterRotation(oldJoin, leader)
	l.cutPower() // the former primary needs the new passwords, and the client still has the old ca.crt
	l.client.writeFile("/etc/pgha/ca.crt", leader.run("cat /etc/pgha/ca.crt"))
	l.writer.progress()
}

// expectLockedOut tries each stolen credential, with a current certificate where a password needs one.
func (l *life) expectLockedOut(th thief, stolen string) {
	for _, h := range l.hosts {
		th.expectFailure(th.psql(h, "postgres", stolen)+" -c 'SELECT 1'", "SSL error")
		for _, request := range th.requests(h) {
			th.expect(request, "0")
		}
		const current = `sslcert='$(ls /var/lib/pgha/*/main.pgha/tls/member.pem)' sslkey=/root/current.pem`
		h.run("install -m 600 /var/lib/pgha/*/main.pgha/tls/member.pem /root/current.pem")
		for _, role := range []string{"postgres", "replicator", "admin", "pgha_pooler"} {
			h.expectFailure(th.psql(h, role, current)+" -c 'SELECT 1'", "password authentication failed")
		}
		for _, port := range []string{"6432", "6433"} {
			th.expectFailure(th.psql(h, "pgha_pooler", "dbname=pgbouncer port="+port)+" -c 'SHOW VERSION'", "authentication failed")
		}
	}
}

// joinAfterRotation adds a fourth host, which the client verifies with its old ca.crt, and removes it again.
func (l *life) joinAfterRotation(oldJoin string, leader *host) {
	added := l.network.addInstalled("rotated")
	added.expectRefusal(oldJoin, "for the current token")
	added.run(l.documentedJoin(""))
	leader.waitFor(countQuorumStandbys, "3")
	password, _, _ := strings.Cut(l.psql, " ")
	for _, h := range []*host{leader, added} {
		for _, port := range []string{"5432", "6432", "6433"} {
			l.client.waitFor(fmt.Sprintf("%s psql -XAt 'host=%s port=%s user=app sslmode=verify-full "+
				"sslrootcert=/etc/pgha/ca.crt' -c 'SELECT 1'", password, h.address, port), "1")
		}
	}
	added.run("systemctl disable --now pgha-agent")
	leader.waitFor("pghactl member remove --force "+added.name+" >/dev/null 2>&1 && echo ok", "ok")
	added.vanish()
}
