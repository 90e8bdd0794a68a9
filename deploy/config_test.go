package deploy_test

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func warnings(c *config.Config) []string {
	warns := c.Ignored
	for _, warning := range c.Warnings {
		warns = append(warns, warning.Error())
	}
	return warns
}

// The agent must accept the shipped examples without a warning.
func TestExamples_AreValid(t *testing.T) {
	for _, name := range []string{"a", "b", "c"} {
		got, err := config.Load("examples/"+name+".yml", nil)
		if err != nil {
			t.Errorf("examples/%s.yml: %v", name, err)
			continue
		}
		if warns := warnings(got); got.Name != name || len(warns) > 0 {
			t.Errorf("examples/%s.yml: name %q, warnings %q", name, got.Name, warns)
		}
		if endpoints := got.Etcd3.Endpoints(); len(endpoints) != 3 {
			t.Errorf("examples/%s.yml: etcd endpoints %q", name, endpoints)
		}
	}
}

func TestReferenceExample_IsValid(t *testing.T) {
	_, text, _ := strings.Cut(readFile(t, "../docs/reference/configuration.md"), "```yaml\n")
	text, _, found := strings.Cut(text, "```")
	if !found {
		t.Fatal("no YAML example in the configuration reference")
	}
	got, err := config.Parse("configuration.md", []byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	if warns := warnings(got); len(warns) > 0 {
		t.Errorf("unexpected warnings: %q", warns)
	}
	if endpoints := got.Etcd3.Endpoints(); len(endpoints) != 3 {
		t.Errorf("etcd endpoints %q", endpoints)
	}
}

// The configuration file in the image is complete only together with the variables that the entrypoint sets.
func TestImageConfig_IsCompletedByEntrypoint(t *testing.T) {
	stdout, stderr, status := runEntrypointWith(t, []string{"docker/pgha.yml"},
		"PATRONI_NAME=a", "POSTGRES_USER=admin", "POSTGRES_PASSWORD=x", "PATRONI_REPLICATION_PASSWORD=y",
		"PATRONI_RESTAPI_USERNAME=pgha", "PATRONI_RESTAPI_PASSWORD_FILE="+secretFile(t, "z"))
	if status != 0 || strings.Contains(stderr, " WARNING: ") {
		t.Fatalf("exit status %d: %s", status, stderr)
	}
	got, err := config.Load("docker/pgha.yml", strings.Split(stdout, "\n"))
	if err != nil {
		t.Fatal(err)
	}
	if warns := warnings(got); len(warns) > 0 {
		t.Errorf("unexpected warnings: %q", warns)
	}
	if mode := got.Bootstrap.DCS["synchronous_mode"]; mode != "quorum" {
		t.Errorf("a new cluster has synchronous_mode %v", mode)
	}
	if !got.Pgha.TLS.Required() {
		t.Error("TLS is not required")
	}
	for _, line := range got.PostgreSQL.PgHBA {
		if !strings.HasPrefix(line, "local ") && !strings.HasPrefix(line, "hostssl ") {
			t.Errorf("pg_hba.conf allows connections without TLS: %s", line)
		}
	}
	if got.PostgreSQL.ConnectAddress != "a:5432" || got.RestAPI.ConnectAddress != "a:8008" {
		t.Errorf("addresses %q, %q", got.PostgreSQL.ConnectAddress, got.RestAPI.ConnectAddress)
	}
	if auth := got.RestAPI.Authentication; auth.Username != "pgha" || auth.Password.Reveal() != "z" {
		t.Errorf("REST API user = %q, credentials set = %t", auth.Username, auth.IsSet())
	}
	if user := got.PostgreSQL.Authentication.Superuser.Username; user != "admin" {
		t.Errorf("superuser %q", user)
	}
}

func TestComposeEtcdConfig_IsValid(t *testing.T) {
	for _, name := range []string{"etcd1", "etcd2", "etcd3"} {
		stdout, _, _ := runEntrypointWith(t, []string{"etcd", "compose/" + name + ".yml"}, "POSTGRES_PASSWORD=x")
		got, err := config.LoadClient("compose/"+name+".yml", strings.Split(stdout, "\n"))
		if err != nil {
			t.Errorf("%s.yml: %v", name, err)
			continue
		}
		etcd := got.Pgha.Etcd
		if !etcd.Enabled || !got.Pgha.TLS.Required() || etcd.AdvertiseClient != name+":2379" || etcd.DataDir != "/var/lib/postgresql/data/etcd" {
			t.Errorf("%s.yml: %+v", name, etcd)
		}
	}
}

func TestImage_BootstrapsQuorumClusterThatCountsServers(t *testing.T) {
	c, err := config.LoadClient("docker/pgha.yml", []string{
		"PGHA_DECLARED={postgresql: {parameters: {max_connections: '200'}}}", // from `postgres -c`
		"PGHA_CLUSTER_SECRET=" + strings.Repeat("0123456789abcdef", 4),
		"PATRONI_ETCD3_HOSTS=etcd1:2379",
		"PGHA_EMBEDDED_ETCD_ENABLED=false",
	})
	if err != nil {
		t.Fatal(err)
	}
	settings, _ := c.InitialDynamic()
	if d, _, err := config.ParseDynamic(settings); err != nil || d.Servers != 1 || d.SynchronousMode != config.SyncQuorum {
		t.Errorf("the first settings are %s (error %v)", settings, err)
	}
}
