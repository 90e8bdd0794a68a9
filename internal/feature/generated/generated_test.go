package generated

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

func TestProblems_NameCommandThatReplacesFiles(t *testing.T) {
	c := &config.Config{Name: "a"}
	c.PostgreSQL.ConnectAddress, c.Pgha.Poolers.OnMembers = "10.0.0.1:5432", true
	const pooler, vip = "run on a: pgha-agent init --pooler", "run on a: pgha-agent init --vip 10.0.0.8"
	current := hostfile.Host{Choices: hostfile.Choices{VIP: "10.0.0.9"}, PoolerNames: []string{"10.0.0.1", "10.0.0.9"}}
	for name, tt := range map[string]struct {
		in      hostfile.Host
		clients config.Clients
		want    string
	}{
		"unchanged":           {current, config.Clients{VIP: "10.0.0.9"}, ""},
		"removed address":     {current, config.Clients{}, ""},
		"changed address":     {current, config.Clients{VIP: "10.0.0.8"}, vip},
		"added elsewhere":     {hostfile.Host{}, config.Clients{VIP: "10.0.0.8"}, vip},
		"new name":            {current, config.Clients{DNSName: "db"}, pooler},
		"new name, no pooler": {hostfile.Host{}, config.Clients{DNSName: "db"}, ""},
		"moved member":        {hostfile.Host{PoolerNames: []string{"10.0.0.2"}}, config.Clients{}, pooler},
	} {
		got := ""
		for _, p := range problems(&tt.in, c, tt.clients) {
			got += p.Remedy
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestCheck_ReportsDamagedOrMissingHostFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), hostfile.Name)
	for _, c := range []struct {
		change  func() error
		damaged bool
	}{
		{func() error { return os.WriteFile(path, []byte(`{"name":"a"}`), 0o600) }, false},
		{func() error { return os.WriteFile(path, []byte(`{"format":99,"hosts":1}`), 0o600) }, false},
		{func() error { return os.WriteFile(path, []byte("{}"), 0o600) }, true},
		{func() error { return os.Truncate(path, 1) }, true},
		{func() error { return os.Remove(path) }, true},
	} {
		if err := c.change(); err != nil {
			t.Fatal(err)
		}
		got := check(path, &config.Config{Name: "a"}, config.Clients{})
		if damaged := len(got) == 1 && got[0].Code == HostFileDamaged; damaged != c.damaged {
			t.Errorf("got %+v, want a damaged file: %t", got, c.damaged)
		}
	}
}
