//go:build image

package image

import (
	"strings"
	"testing"
)

// checkClosedToStrangers attacks the cluster of the quick start from another container of its network. a is the
// container of the primary, whose host name is "a".
func checkClosedToStrangers(t *testing.T, network, a string) {
	t.Helper()
	const query = "SELECT DISTINCT usename, rolsuper, ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) " +
		"JOIN pg_roles ON rolname = usename"
	if out, err := sql(t, a, query); out != "replicator|f|t" {
		t.Errorf("role, superuser and TLS of replication: %q %v", out, err)
	}

	stranger := start(t, "stranger", "--network", network, "-e", "POSTGRES_PASSWORD=a-wrong-guess-of-enough-characters", "-e", "PGHA_JOIN=a", "pgha")
	run := func(script string) string {
		out, _ := try(t.Context(), "podman", "exec", "-e", "P="+password, stranger, "bash", "-c", "{ "+script+"; } 2>&1")
		return out
	}
	// send prints "connected" and the response to a plain HTTP request.
	send := func(port, request string) string {
		return run(`exec 3<>/dev/tcp/a/` + port + ` && echo connected && printf '` + request +
			` HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}' >&3 && timeout 20 cat <&3`)
	}
	for _, tt := range [][2]string{{"2379", "POST /v3/cluster/member/list"}, {"2380", "GET /members"}, {"8008", "PATCH /config"}} {
		if out := send(tt[0], tt[1]); !strings.HasPrefix(out, "connected") || strings.Contains(out, " 200 ") {
			t.Errorf("port %s, %s: %s", tt[0], tt[1], out)
		}
	}
	if out := send("8008", "GET /primary"); !strings.Contains(out, " 200 ") {
		t.Errorf("the health check: %s", out)
	}
	if out := run(`PGPASSWORD=$P psql -c 'SELECT 1' 'host=a user=postgres sslmode=disable'`); !strings.Contains(out, "no pg_hba.conf entry") {
		t.Errorf("a login without TLS: %s", out)
	}
	until(t, "the container with the wrong password reports the certificate", func() (bool, string) {
		out := run("cat /var/lib/postgresql/data/pgdata.pgha/etcd.log")
		return strings.Contains(out, "certificate"), tail(out, 3)
	})
	if out := podman(t, "exec", a, "pghactl", "member", "list"); strings.Contains(out, "stranger") {
		t.Errorf("the container with the wrong password has joined:\n%s", out)
	}
	podman(t, "rm", "--force", "--volumes", "--time", "0", stranger)
}
