//go:build image

package packaging

import (
	"fmt"
	"strings"
)

const localFile = "/etc/pgha/pgha.local.yml"

// editHBA replaces pg_hba with a list that has no line for the agent or replication.
func (l *life) editHBA() {
	t := l.t
	leader, standbys := l.leader()
	leader.run(sql("CREATE ROLE intern LOGIN PASSWORD 'secret' IN ROLE pg_read_all_stats"))
	login := func(h *host, user, password, options string) string {
		return fmt.Sprintf("PGPASSWORD=%s psql -XAt 'host=%s user=%s dbname=postgres %s' -c 'SELECT 1' 2>&1",
			password, h.address, user, options)
	}
	l.client.expect(login(leader, "intern", "secret", ""), "1")
	leader.run("useradd intern")
	leader.expectFailure("su intern -c 'psql -Xw postgres -c \"SELECT 1\"'", "no password supplied")

	leader.expectFailure(`pghactl edit-config --force -s 'postgresql.pg_hba=["host all intern reject"]'`,
		"nothing was written")
	edit := documentedIn(t, "how-to/access.md",
		`pghactl edit-config -s 'postgresql.pg_hba=["host all intern all reject", "hostssl all all all scram-sha-256"]'`)
	leader.show(edit + " --force")
	for _, h := range l.hosts {
		l.client.waitFor(login(h, "intern", "secret", "")+" | grep -c -m1 'pg_hba.conf rejects'", "1")
	}
	l.writer.expectNoError("edit of pg_hba")

	// Even a rule that trusts the superuser does not waive its certificate.
	out := leader.show(`pghactl edit-config --force -s 'postgresql.pg_hba=["host all postgres all trust", ` +
		`"hostssl all all all scram-sha-256"]' 2>&1`)
	if !strings.Contains(strings.Join(strings.Fields(out), " "), "by pgha.member_hba") {
		t.Error("edit-config did not report the rule that has no effect")
	}
	l.client.waitFor(login(leader, "intern", "secret", ""), "1")
	l.client.expectFailure(login(leader, "postgres", "none", "sslmode=disable"), "pg_hba.conf rejects")
	l.client.expectFailure(login(leader, "postgres", "none", "sslmode=require"), "valid client certificate")

	leader.run(edit + " --force")
	l.hideSettings(leader, standbys[0])
	l.cutPower() // all replication and pooler connections are made again under the new list

	leader, _ = l.leader()
	leader.run(sql("DROP ROLE intern"))
	leader.run(`pghactl edit-config --force -p temp_buffers=null -p work_mem=null ` +
		`-s 'postgresql.pg_hba=["local all all scram-sha-256", "hostssl all all all scram-sha-256"]'`)
}

// hideSettings checks the reports of cluster settings that the file of one member and ALTER SYSTEM on another hide.
func (l *life) hideSettings(altered, edited *host) {
	edited.run("echo 'postgresql: {parameters: {work_mem: 5MB}}' >" + localFile + "; pghactl reload --force " + edited.name)
	altered.run(sql("ALTER SYSTEM SET temp_buffers = '9MB'"))
	out := altered.show("pghactl edit-config --force -q -p work_mem=6MB -p temp_buffers=10MB 2>&1")
	for _, want := range []string{
		"work_mem: hidden on " + edited.name + " by the member's own (" + localFile + ":",
		"temp_buffers: hidden on " + altered.name + " by ALTER SYSTEM",
	} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			l.t.Errorf("edit-config did not report %q", want)
		}
	}
	for _, command := range []string{"list", "doctor"} {
		altered.waitFor("pghactl "+command+" | grep -c -m1 'work_mem is hidden'", "1")
		altered.waitFor("pghactl "+command+" | grep -c -m1 'temp_buffers: the configured'", "1")
	}
	altered.show("pghactl list; pghactl show-config --sizes")
	altered.run(sql("ALTER SYSTEM RESET temp_buffers"))
	edited.run("rm " + localFile + "; pghactl reload --force " + edited.name)
}
