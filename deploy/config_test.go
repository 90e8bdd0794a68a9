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
