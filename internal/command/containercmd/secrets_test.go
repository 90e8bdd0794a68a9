package containercmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
)

// startImage runs the entrypoint with the image's configuration file, and returns the agent's variables and the log.
func startImage(t *testing.T, environment ...string) (variables map[string]string, log string) {
	t.Helper()
	stdout, stderr, status := runEntrypointWith(t, []string{imageConfig}, environment...)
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

// releasedSecret is what the released images derive from password in the cluster main.
const releasedSecret = "a3615f5c5ca64c7700515f4baad17ae26fa484cfc167530eb9d3549927c3bbbf"

// Existing clusters have these passwords, and a new member must derive them too.
func TestEntrypoint_DerivesTheSecretsOfReleasedImages(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	for name, variable := range map[string]string{
		"variable":         strongPassword,
		"file":             "POSTGRES_PASSWORD_FILE=" + writeFile(t, file, password+"\n\n"),
		"Windows file":     "POSTGRES_PASSWORD_FILE=" + writeFile(t, file+".txt", password+"\r\n"),
		"agent's variable": "PATRONI_SUPERUSER_PASSWORD=" + password,
	} {
		got, _ := startImage(t, variable)
		for variable, want := range map[string]string{
			"PGHA_CLUSTER_SECRET":          releasedSecret,
			"PATRONI_REPLICATION_PASSWORD": "1ee4fda69c6d3a5eb80a9d3dababa37b",
			"PATRONI_RESTAPI_PASSWORD":     "56a1e73748659c69a22101b9669ba90f",
		} {
			if got[variable] != want {
				t.Errorf("%s: %s is %q, want %q", name, variable, got[variable], want)
			}
		}
	}
}

// Released images saved their files beside the data directory, also if the file named another state directory.
func TestEntrypoint_ReadsTheVolumeOfReleasedImages(t *testing.T) {
	data := filepath.Join(t.TempDir(), "pgdata")
	writeFile(t, data+"/PG_VERSION", "17\n")
	writeFile(t, data+".pgha/name", "first\n")
	writeFile(t, data+".pgha/derived-secret", releasedSecret+"\n")
	writeFile(t, data+".pgha/cluster-secret", "a random secret\n")
	own := writeFile(t, t.TempDir()+"/own.yml", "pgha: {tls: {mode: required}, state_dir: "+t.TempDir()+"}")
	for _, file := range []string{imageConfig, own} {
		im, _ := testImage(t, "POSTGRES_PASSWORD=changed", "PGDATA="+data, "PGHACTL_CONFIG_FILE="+file)
		agent, agentErr := im.start([]string{file})
		client, clientErr := im.client([]string{"pghactl"})
		for _, env := range []container.Environment{agent.env, client.env} {
			got := env["PATRONI_NAME"] + ", " + env["PGHA_CLUSTER_SECRET"] + ", " + env["PATRONI_REPLICATION_PASSWORD"]
			if got != "first, a random secret, 1ee4fda69c6d3a5eb80a9d3dababa37b" {
				t.Errorf("%s: got %s (%v, %v)", file, got, agentErr, clientErr)
			}
		}
	}
}

func TestEntrypoint_DerivesDistinctSecrets(t *testing.T) {
	first, _ := startImage(t, strongPassword)
	second, _ := startImage(t, strongPassword, "HOST=b")
	other, _ := startImage(t, strongPassword, "PATRONI_SCOPE=other")
	seen := map[string]bool{"": true, password: true}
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
	if got := first["PGHA_CLUSTER_SECRET"]; got == "" || got == pki.SecretFromPassword("weak", "main") || again["PGHA_CLUSTER_SECRET"] != got {
		t.Errorf("the cluster secret is %q, and then %q", got, again["PGHA_CLUSTER_SECRET"])
	}
	for _, others := range []string{"PGHA_JOIN=a", "PATRONI_ETCD3_HOSTS=e:2379"} {
		_, stderr, status := runEntrypointWith(t, []string{imageConfig}, "POSTGRES_PASSWORD=weak", others)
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
	startImage(t, "PGDATA="+data, strongPassword+"typo")
	before, _ := startImage(t, "PGDATA="+data, strongPassword)
	if got := before["PGHA_CLUSTER_SECRET"]; got != releasedSecret {
		t.Errorf("a member without data kept the secret %q", got)
	}
	if err := os.CopyFS(data, fstest.MapFS{"PG_VERSION": {Data: []byte("15\n")}}); err != nil {
		t.Fatal(err)
	}
	after, log := startImage(t, "PGDATA="+data, strongPassword+"second")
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
	if got, _ := startImage(t, strongPassword, "PGHA_CLUSTER_SECRET_FILE="+secretFile(t, "mine")); got["PGHA_CLUSTER_SECRET"] != "mine" {
		t.Errorf("the cluster secret is %q", got["PGHA_CLUSTER_SECRET"])
	}
	got, _ := startImage(t, strongPassword, "PGHA_TLS_CERT_FILE=/tls.crt")
	if got["PGHA_CLUSTER_SECRET"] != "" || got["PGHA_TLS_CERT_FILE"] != "/tls.crt" {
		t.Errorf("with a certificate: secret %q, file %q", got["PGHA_CLUSTER_SECRET"], got["PGHA_TLS_CERT_FILE"])
	}
	patroni := filepath.Join(t.TempDir(), "patroni.yml")
	if err := os.WriteFile(patroni, []byte("scope: patroni\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	stdout, _, status := runEntrypointWith(t, []string{patroni}, strongPassword)
	if status != 0 || strings.Contains(stdout, "PGHA_CLUSTER_SECRET") {
		t.Errorf("a file without pgha.tls: exit status %d\n%s", status, stdout)
	}
}

// The image's reference gives this variable as the way to admit clients without TLS.
func TestImageConfig_VariableReplacesHBA(t *testing.T) {
	stdout, _, _ := runEntrypointWith(t, []string{imageConfig}, strongPassword)
	const variable = "PGHA_POSTGRESQL_PG_HBA=local all all trust\nhost all all all scram-sha-256"
	got, err := config.Load(imageConfig, append(strings.Split(stdout, "\n"), variable))
	if err != nil {
		t.Fatal(err)
	}
	if lines := got.PostgreSQL.PgHBA; len(lines) != 2 || lines[1] != "host all all all scram-sha-256" {
		t.Errorf("pg_hba = %q", lines)
	}
}
