//go:build image

package image

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// quickStartCommand returns the arguments of the quick start's command that runs the named container, adapted for the
// test: it uses the network net, and a volume whose name is that of the container.
func quickStartCommand(t *testing.T, net, host string) []string {
	t.Helper()
	text, err := os.ReadFile("../../docs/getting-started/containers.md")
	if err != nil {
		t.Fatal(err)
	}
	start := "podman run -d --name " + host + " --hostname " + host + " "
	_, rest, found := strings.Cut(string(text), start)
	if !found {
		t.Fatalf("the quick start has no %q", start)
	}
	line, _, _ := strings.Cut(rest, "\n")
	args := strings.Fields(line)
	for i, arg := range args {
		switch arg {
		case "5432:5432": // the host port may be in use
			args[i] = "5432"
		case "POSTGRES_PASSWORD":
			args[i] = "POSTGRES_PASSWORD=" + password
		case "--network":
			args[i+1] = net + ":alias=" + host
		case "-v":
			_, path, _ := strings.Cut(args[i+1], ":")
			name := resourceName(t) + "-" + host
			args[i+1] = name + ":" + path
			removeOnCleanup(t, "volume", "rm", "--force", name)
		}
	}
	return args
}

// entry matches the start of every line in a container's log.
var entry = regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (DEBUG|INFO|WARNING|ERROR): `)

// The quick start's first command starts a server, and the log explains the next steps.
func TestImage_SingleCommandStartsServer(t *testing.T) {
	t.Parallel()
	a := start(t, "a", quickStartCommand(t, network(t), "a")...)
	waitForWrites(t, a)
	until(t, "the log explains how to connect and how to add a member", func() (bool, string) {
		text := logs(t.Context(), a)
		return strings.Contains(text, "psql -h a -U postgres") && strings.Contains(text, "PGHA_JOIN=a"), tail(text, 5)
	})
	text := logs(t.Context(), a)
	if !strings.Contains(text, " postgresql: database system is ready to accept connections") {
		t.Error("PostgreSQL's messages are not in the log")
	}
	for line := range strings.Lines(text) {
		if !entry.MatchString(line) {
			t.Errorf("unexpected log format: %q", line)
		}
	}
	for _, command := range []string{`psql -XAtqc 'SELECT 1' "$(pghactl dsn)"`, `psql -XAtqc 'SELECT 1' -h a`, "pghactl restart --force a"} {
		if out, err := try(t.Context(), "podman", "exec", a, "sh", "-c", command+" </dev/null"); err != nil {
			t.Errorf("%s: %s%v", command, out, err)
		}
	}
	until(t, "sessions load pgha's module after the restart", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", a, "psql", "-U", "postgres", "-XAtqc", "SHOW session_preload_libraries")
		return err == nil && strings.Contains(out, "pgha.so"), fmt.Sprint(out, err)
	})
	if out := podman(t, "exec", a, "id"); !strings.HasPrefix(out, "uid=999(postgres) gid=999(postgres)") {
		t.Errorf("id: %s", out)
	}
}

// A certificate that was derived from a weak password would let any client guess that password offline.
func TestImage_WeakPasswordYieldsRandomCA(t *testing.T) {
	t.Parallel()
	var authorities []string
	for _, name := range []string{"a", "b"} {
		c := start(t, name, "-e", "POSTGRES_PASSWORD=postgres", "pgha")
		until(t, "the log names the secret for further members", func() (bool, string) {
			text := logs(t.Context(), c)
			return strings.Contains(text, "set PGHA_CLUSTER_SECRET to the content of"), tail(text, 5)
		})
		authorities = append(authorities, podman(t, "exec", c, "cat", "/var/lib/postgresql/data/pgdata.pgha/tls/ca.crt"))
	}
	if authorities[0] == authorities[1] {
		t.Error("two containers with the same weak password have the same CA")
	}
}

func TestImage_RunsOtherPrograms(t *testing.T) {
	t.Parallel()
	if out := podman(t, "run", "--rm", "pgha", "bash", "-c", "echo $0"); out != "bash" {
		t.Errorf("bash: %q", out)
	}
	// The image must contain the agent only once. A layer that changed its capabilities would store it again.
	var layers []struct{ Size int64 }
	if err := json.Unmarshal([]byte(podman(t, "history", "--format", "json", "--human=false", "pgha")), &layers); err != nil {
		t.Fatal(err)
	}
	agentSize, err := strconv.ParseInt(podman(t, "run", "--rm", "pgha", "stat", "-Lc%s", "/usr/bin/pgha-agent"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	large := 0
	for _, l := range layers {
		if l.Size >= agentSize && l.Size < 2*agentSize {
			large++
		}
	}
	if large != 1 {
		t.Errorf("%d layers are as large as the agent: %v", large, layers)
	}
}

// The image must not create a cluster to which no user can log in.
func TestImage_RequiresPassword(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{nil, {"-e", "POSTGRES_HOST_AUTH_METHOD=trust"}} {
		_, err := try(t.Context(), append(append([]string{"podman", "run", "--rm"}, args...), "pgha")...)
		if err == nil || !strings.Contains(err.Error(), "set POSTGRES_PASSWORD") {
			t.Errorf("%q: %v", args, err)
		}
	}
}

// Data from the official image is neither ignored nor modified, and is used once it is mounted as the error suggests.
func TestImage_AdoptsOfficialImageData(t *testing.T) {
	t.Parallel()
	volume := volume(t)
	const mount = "/var/lib/postgresql/data"
	script := `set -e; cd /; umask 077; printf %s "$P" >/tmp/p; initdb -A scram-sha-256 --pwfile=/tmp/p -D ` + mount + ` >/dev/null
pg_ctl -w -D ` + mount + ` -o '-c listen_addresses=' -l /tmp/log start >/dev/null; PGPASSWORD=$P psql -qc 'CREATE TABLE kept AS SELECT 7 AS n'
pg_ctl -w -D ` + mount + ` stop >/dev/null`
	podman(t, "run", "--rm", "-e", "P="+password, "-v", volume+":"+mount, "pgha", "bash", "-c", script)

	_, err := try(t.Context(), "podman", "run", "--rm", "-e", "POSTGRES_PASSWORD="+password, "-v", volume+":"+mount, "pgha")
	if err == nil || !strings.Contains(err.Error(), "mount its volume at "+mount+"/pgdata") {
		t.Fatalf("got %v", err)
	}
	a := start(t, "a", "-e", "POSTGRES_PASSWORD="+password, "-v", volume+":"+mount+"/pgdata", "pgha")
	waitForWrites(t, a)
	if out, err := sql(t, a, "SELECT n FROM kept"); out != "7" || err != nil {
		t.Errorf("the table: %s %v", out, err)
	}
	until(t, "the replication role exists", func() (bool, string) {
		out, err := sql(t, a, "SELECT rolreplication AND NOT rolsuper FROM pg_roles WHERE rolname = 'replicator'")
		return out == "t", fmt.Sprint(out, err)
	})
}

// With the quick start's three containers, the cluster fails over when the first is lost, and that member rejoins when
// its first command is repeated without its volume.
func TestImage_FailoverAndRejoin(t *testing.T) {
	t.Parallel()
	net := network(t)
	first := quickStartCommand(t, net, "a")
	a := start(t, "a", first...)
	waitForWrites(t, a) // otherwise any of the three empty members could bootstrap the cluster
	for _, host := range []string{"b", "c"} {
		start(t, host, quickStartCommand(t, net, host)...)
	}
	b := strings.TrimSuffix(a, "a") + "b"
	if leader := waitForCluster(t, a, 2); leader != "a" {
		t.Fatalf("the leader is %s, want a", leader)
	}
	until(t, "etcd has three voters", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", b, "sh", "-c", "cat /var/lib/postgresql/data/pgdata.pgha/etcd.log")
		return strings.Contains(out, "promoted to a voter"), fmt.Sprint(tail(out, 3), err)
	})
	waitForVoters(t, a)
	until(t, "the third server has begun strict mode", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", a, "pghactl", "show-config")
		return strings.Contains(out, "servers: 3"), fmt.Sprint(out, err)
	})
	checkClosedToStrangers(t, net, a)
	if _, err := write(t, a, "a", "CREATE TABLE t AS SELECT 1 AS n"); err != nil {
		t.Fatal(err)
	}
	podman(t, "rm", "--force", "--time", "0", a)
	podman(t, "volume", "rm", a)
	until(t, "another member accepts writes", func() (bool, string) {
		out, err := write(t, b, "b,c", "INSERT INTO t VALUES (2) RETURNING n")
		return err == nil, fmt.Sprint(out, err)
	})
	recreate := func() {
		podman(t, append([]string{"run", "--detach", "--name", a, "--hostname", "a"}, first...)...)
		if leader := waitForCluster(t, a, 2); leader == "a" {
			t.Error("the member that lost its data is the leader")
		}
		until(t, "the new a has both rows", func() (bool, string) { // its predecessor may still be registered
			out, err := sql(t, a, "SELECT count(*) FROM t")
			return out == "2" && err == nil, fmt.Sprint(out, err)
		})
	}
	recreate()
	// Without a pause, the others may still be waiting for a lookup of the removed name.
	podman(t, "rm", "--force", "--time", "0", a)
	podman(t, "volume", "rm", a)
	recreate()
}

func TestImage_ReadOnlyAndArbitraryUser(t *testing.T) {
	t.Parallel()
	ro := start(t, "ro", "--read-only", "-e", "POSTGRES_PASSWORD="+password, "pgha")
	other := start(t, "other", "--user", "12345", "-e", "POSTGRES_PASSWORD="+password, "pgha")
	waitForWrites(t, ro)
	until(t, "the server of user 12345 accepts writes", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", other, "psql", "-U", "postgres", "-XAtqc", "SELECT pg_is_in_recovery()")
		return out == "f", fmt.Sprint(out, err)
	})
}

// POSTGRES_PASSWORD must match the role's password. A container that is recreated with a different one reports the
// mismatch before it causes a failure.
func TestImage_ReportsPasswordMismatch(t *testing.T) {
	t.Parallel()
	volume := volume(t)
	run := func(password string) string {
		return start(t, "a", "-e", "POSTGRES_PASSWORD="+password, "-v", volume+":/var/lib/postgresql/data", "pgha")
	}
	a := run(password)
	waitForWrites(t, a)
	until(t, "pghactl list reports no password problem", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", a, "pghactl", "list")
		return err == nil && strings.Contains(out, "running") && !strings.Contains(out, "password"), fmt.Sprint(out, err)
	})
	podman(t, "rm", "--force", "--time", "30", a)
	a = run("changed")
	waitForWrites(t, a)
	until(t, "pghactl list reports the password problem", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", a, "pghactl", "list")
		return strings.Contains(out, "password"), fmt.Sprint(out, err)
	})
}

// Both the agent and pghactl in the container read the REST API password from a file.
func TestImage_ReadsSecretsFromFiles(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(password+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	a := start(t, "a", "-v", file+":/run/secret:ro", "-e", "POSTGRES_PASSWORD_FILE=/run/secret",
		"-e", "PATRONI_RESTAPI_USERNAME=me", "-e", "PATRONI_RESTAPI_PASSWORD_FILE=/run/secret", "pgha")
	waitForWrites(t, a)
	started := time.Now()
	if out, err := try(t.Context(), "podman", "exec", a, "pghactl", "restart", "--force", "a"); err != nil {
		t.Errorf("%s%v", out, err)
	}
	t.Logf("restarted after %v", time.Since(started))
}
