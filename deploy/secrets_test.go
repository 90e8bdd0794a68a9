package deploy_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/pgha/pgha/internal/config"
)

// startImage runs the entrypoint with the image's configuration file, and returns the agent's variables and the log.
func startImage(t *testing.T, environment ...string) (variables map[string]string, log string) {
	t.Helper()
	stdout, stderr, status := runEntrypointWith(t, []string{"docker/pgha.yml"}, environment...)
	if status != 0 {
		t.Fatalf("exit status %d: %s", status, stderr)
	}
	variables = map[string]string{}
	for line := range strings.SplitSeq(stdout, "\n") {
		name, value, _ := strings.Cut(line, "=")
		variables[name] = value
	}
	return variables, stderr
}

func TestEntrypoint_DerivesDistinctSecretsWithTheSlowFunction(t *testing.T) {
	first, _ := startImage(t, "POSTGRES_PASSWORD=x")
	second, _ := startImage(t, "POSTGRES_PASSWORD=x", "HOST=b")
	other, _ := startImage(t, "POSTGRES_PASSWORD=x", "PATRONI_SCOPE=other")
	if got := first["PGHA_CLUSTER_SECRET"]; !strings.HasPrefix(got, "slow-hash-of-x-in-main-") {
		t.Errorf("the cluster secret is %q", got)
	}
	seen := map[string]bool{"": true, "x": true}
	for _, name := range []string{"PGHA_CLUSTER_SECRET", "PATRONI_REPLICATION_PASSWORD", "PATRONI_RESTAPI_PASSWORD"} {
		if seen[first[name]] || first[name] != second[name] || first[name] == other[name] {
			t.Errorf("%s is %q, on another member %q, and in another cluster %q", name, first[name], second[name], other[name])
		}
		seen[first[name]] = true
	}
}

// Anybody who connects could test guesses of the password against a certificate that is derived from it.
func TestEntrypoint_DerivesNoCAFromWeakPassword(t *testing.T) {
	data := "PGDATA=" + filepath.Join(t.TempDir(), "pgdata")
	first, _ := startImage(t, data, "POSTGRES_PASSWORD=weak")
	again, _ := startImage(t, data, "POSTGRES_PASSWORD=weak", "PGHA_JOIN=b,c")
	if got := first["PGHA_CLUSTER_SECRET"]; !strings.HasPrefix(got, "random-") || again["PGHA_CLUSTER_SECRET"] != got {
		t.Errorf("the cluster secret is %q, and then %q", got, again["PGHA_CLUSTER_SECRET"])
	}
	for _, others := range []string{"PGHA_JOIN=a", "PATRONI_ETCD3_HOSTS=e:2379"} {
		_, stderr, status := runEntrypointWith(t, []string{"docker/pgha.yml"}, "POSTGRES_PASSWORD=weak", others)
		if status == 0 || !strings.Contains(stderr, "set PGHA_CLUSTER_SECRET on all members") {
			t.Errorf("%s: exit status %d: %s", others, status, stderr)
		}
	}
	joined, _ := startImage(t, "POSTGRES_PASSWORD=weak", "PGHA_JOIN=a", "PGHA_CLUSTER_SECRET="+first["PGHA_CLUSTER_SECRET"])
	if name := "PATRONI_REPLICATION_PASSWORD"; joined[name] != first[name] {
		t.Errorf("a member that joins with the secret has another %s", name)
	}
}

// Members whose secrets followed a new password would form two groups that reject each other.
func TestEntrypoint_KeepsSecretsOnceThereIsData(t *testing.T) {
	data := filepath.Join(t.TempDir(), "pgdata")
	startImage(t, "PGDATA="+data, "POSTGRES_PASSWORD=typo")
	before, _ := startImage(t, "PGDATA="+data, "POSTGRES_PASSWORD=first")
	if got := before["PGHA_CLUSTER_SECRET"]; !strings.Contains(got, "first") {
		t.Errorf("a member without data kept the secret %q", got)
	}
	if err := os.CopyFS(data, fstest.MapFS{"PG_VERSION": {Data: []byte("15\n")}}); err != nil {
		t.Fatal(err)
	}
	after, log := startImage(t, "PGDATA="+data, "POSTGRES_PASSWORD=second")
	for _, name := range []string{"PGHA_CLUSTER_SECRET", "PATRONI_REPLICATION_PASSWORD", "PATRONI_RESTAPI_PASSWORD"} {
		if before[name] != after[name] {
			t.Errorf("%s changed with the password", name)
		}
	}
	if !strings.Contains(log, "the superuser password has changed") {
		t.Errorf("no warning in %q", log)
	}
	if info, err := os.Stat(data + ".pgha/derived-secret"); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the saved secret: %v, %v", info, err)
	}
}

func TestEntrypoint_KeepsTheUsersTLSSettings(t *testing.T) {
	if got, _ := startImage(t, "POSTGRES_PASSWORD=x", "PGHA_CLUSTER_SECRET_FILE="+secretFile(t, "mine")); got["PGHA_CLUSTER_SECRET"] != "mine" {
		t.Errorf("the cluster secret is %q", got["PGHA_CLUSTER_SECRET"])
	}
	got, _ := startImage(t, "POSTGRES_PASSWORD=x", "PGHA_TLS_CERT_FILE=/tls.crt")
	if got["PGHA_CLUSTER_SECRET"] != "" || got["PGHA_TLS_CERT_FILE"] != "/tls.crt" {
		t.Errorf("with a certificate: secret %q, file %q", got["PGHA_CLUSTER_SECRET"], got["PGHA_TLS_CERT_FILE"])
	}
	patroni := filepath.Join(t.TempDir(), "patroni.yml")
	if err := os.WriteFile(patroni, []byte("scope: patroni\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	stdout, _, status := runEntrypointWith(t, []string{patroni}, "POSTGRES_PASSWORD=x")
	if status != 0 || strings.Contains(stdout, "PGHA_CLUSTER_SECRET") {
		t.Errorf("a file without pgha.tls: exit status %d\n%s", status, stdout)
	}
}

func TestEntrypoint_WritesFilesForTheChart(t *testing.T) {
	dir := t.TempDir()
	startImage(t, "POSTGRES_PASSWORD=x", `POSTGRES_USER=my "root"`, "POSTGRES_ADMIN_PASSWORD=app", "PGPASSFILE="+dir+"/.pgpass")
	if got := readFile(t, dir+"/member-roles"); got != `"my ""root"""`+"\n"+`"replicator"`+"\n" {
		t.Errorf("member-roles: %q", got)
	}
	if got := readFile(t, dir+"/admin-password"); got != "app" {
		t.Errorf("admin-password: %q", got)
	}
}

// The image's reference gives this variable as the way to admit clients without TLS.
func TestImageConfig_VariableReplacesHBA(t *testing.T) {
	stdout, _, _ := runEntrypointWith(t, []string{"docker/pgha.yml"}, "POSTGRES_PASSWORD=x")
	const variable = "PGHA_POSTGRESQL_PG_HBA=local all all trust\nhost all all all scram-sha-256"
	got, err := config.Load("docker/pgha.yml", append(strings.Split(stdout, "\n"), variable))
	if err != nil {
		t.Fatal(err)
	}
	if lines := got.PostgreSQL.PgHBA; len(lines) != 2 || lines[1] != "host all all all scram-sha-256" {
		t.Errorf("pg_hba = %q", lines)
	}
}
