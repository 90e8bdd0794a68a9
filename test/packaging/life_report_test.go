//go:build image

package packaging

import "strings"

// writeReport checks the archive of a healthy cluster, and that of a host on which nothing runs.
func (l *life) writeReport() {
	leader, standbys := l.leader()
	h := standbys[0]
	_, _ = leader.try(sql("SELECT 'private value'::int")) // the server logs the error
	command := documentedIn(l.t, troubleshootingPage, "pghactl report")
	const unpack = " && rm -rf report && mkdir report && tar -xzf pgha-report-* -C report --strip-components=1 && rm pgha-report-*"
	if output := h.show(command + unpack); strings.Contains(output, "errors.txt") {
		l.t.Errorf("the report of a healthy cluster is incomplete:\n%s", h.run("cat report/errors.txt"))
	}
	h.show("cd report && wc -l $(find . -type f | sort) && cat list.txt doctor.txt history.json")
	h.expect("cd report/members && grep -l 'agent started' */agent.log | wc -l", "3")
	h.expect("cd report/members && grep -l 'ready to accept' */postgresql.log | wc -l", "3")
	h.expect("cd report && grep -c failsafe_mode settings.yml && grep -cm1 'agent started' host/journal.log", "1\n1")

	password, _, _ := strings.Cut(strings.TrimPrefix(l.psql, "PGPASSWORD="), " ")
	h.run(`{ grep -ohE '\b[0-9a-f]{32}\b' /etc/pgha/pgha.yml; cut -d- -f2 /etc/pgha/cluster.secret; echo ` + password +
		`; echo 'private value'; echo 'SCRAM-SHA-256$'; } >secrets`)
	h.expect("echo $(($(wc -l <secrets) > 6)); grep -rFf secrets report", "1")

	h.run("systemctl stop pgha-agent && ip link set eth0 down")
	h.show(command + unpack)
	h.expect("ls report/errors.txt report/host/* | wc -l; grep -rFf secrets report", "3")
	h.run("ip link set eth0 up && systemctl start pgha-agent")
	l.writer.finishStep("report")
	l.cutPower()
}
