package setup

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestConnections_FollowFailoverTimeout(t *testing.T) {
	for _, tt := range []struct{ saved, direct, pooled string }{
		{`{}`, "3600", "4200"},
		{`damaged`, "3600", "4200"},
		{`{"pgha": {"failover_timeout": 0.7}}`, "1000", "1000"},
		{`{"pgha": {"failover_timeout": 10}}`, "12000", "14000"},
	} {
		p := newHost(t, func(*Options) {})
		writeFiles(t, p)
		saveSettings(t, p, tt.saved)
		p = mustPlanAgain(t, p, Options{})
		p.Pooler = true
		for key, want := range map[string]string{"direct": tt.direct, "write": tt.pooled, "pool_write": tt.pooled} {
			if write := p.connections()[key]; !strings.Contains(write.Libpq, "&tcp_user_timeout="+want+"&keepalives_idle=") {
				t.Errorf("%s: got %s, want a timeout of %s", tt.saved, write.Libpq, want)
			}
		}
	}
}

func TestConnectionSteps_FirstStringOfVirtualAddressHasTimeouts(t *testing.T) {
	p := &plan{host: &host{Choices: defaults().Choices, configFile: DefaultConfig}}
	p.Address, p.VIP = "10.0.0.1", "10.0.0.200"
	_, first, _ := strings.Cut(p.connectionSteps(), "postgresql://")
	first, rest, _ := strings.Cut(first, "\n")
	if !strings.Contains(first, "@10.0.0.200:5000/") ||
		!strings.HasSuffix(first, "&tcp_user_timeout=4200&keepalives_idle=1&keepalives_interval=1") {
		t.Errorf("the first string is %s", first)
	}
	if !strings.Contains(rest, p.connections()["write"].URL+"\n") {
		t.Errorf("the string for other drivers is missing:\n%s", rest)
	}
}

func TestNextSteps_EndWithTokenAndOneString(t *testing.T) {
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	text, all := p.nextSteps(t.Context()), p.connections()
	_, end, _ := strings.Cut(text, "pgha-agent init --token -\n")
	if strings.Count(text, "postgresql://") != 1 || strings.Count(end, "\n") > 6 ||
		!strings.HasSuffix(end, all["write"].Libpq+"\n    export PGPASSWORD="+p.appPassword+"\n") {
		t.Errorf("got:\n%s", text)
	}
	writeFiles(t, p)
	again := mustPlanAgain(t, p, Options{})
	for _, want := range []string{all["write"].URL + "\n", all["write"].JDBC, p.adminPassword()} {
		if !strings.Contains(again.nextSteps(t.Context()), want) {
			t.Errorf("init without flags omits %s", want)
		}
	}
}
