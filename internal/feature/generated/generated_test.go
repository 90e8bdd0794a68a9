package generated

import (
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestProblems_NameCommandThatReplacesFiles(t *testing.T) {
	c := &config.Config{Name: "a"}
	c.PostgreSQL.ConnectAddress, c.Pgha.Poolers.OnMembers = "10.0.0.1:5432", true
	const pooler, vip = "run on a: pgha-agent init --pooler", "run on a: pgha-agent init --vip 10.0.0.8"
	current := inputs{VIP: "10.0.0.9", PoolerNames: []string{"10.0.0.1", "10.0.0.9"}}
	for name, tt := range map[string]struct {
		in      inputs
		clients config.Clients
		want    string
	}{
		"unchanged":           {current, config.Clients{VIP: "10.0.0.9"}, ""},
		"removed address":     {current, config.Clients{}, ""},
		"changed address":     {current, config.Clients{VIP: "10.0.0.8"}, vip},
		"added elsewhere":     {inputs{}, config.Clients{VIP: "10.0.0.8"}, vip},
		"new name":            {current, config.Clients{DNSName: "db"}, pooler},
		"new name, no pooler": {inputs{}, config.Clients{DNSName: "db"}, ""},
		"moved member":        {inputs{PoolerNames: []string{"10.0.0.2"}}, config.Clients{}, pooler},
	} {
		got := ""
		for _, p := range tt.in.problems(c, tt.clients) {
			got += p.Remedy
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
