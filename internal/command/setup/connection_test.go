package setup

import (
	"cmp"
	"path/filepath"
	"regexp"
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
		p := firstHost(t, func(*Options) {})
		writeFiles(t, p)
		saveSettings(t, p, tt.saved)
		p = mustPlanAgain(t, p, Options{})
		p.Pooler = true
		for key, want := range map[string]string{"direct": tt.direct, "write": tt.pooled, "pool_write": tt.pooled} {
			if write := p.report().connections()[key]; !strings.Contains(write.Libpq, "&tcp_user_timeout="+want+"&keepalives_idle=") {
				t.Errorf("%s: got %s, want a timeout of %s", tt.saved, write.Libpq, want)
			}
		}
	}
}

func TestConnectionSteps_EveryStringVerifiesAndTimesOut(t *testing.T) {
	for _, vip := range []string{"", "10.0.0.200"} {
		p, _ := load(t, defaults(), testMachine(t, "db1", "10.0.0.1", "15"))
		p.VIP = vip
		p.Pooler = true
		printed := regexp.MustCompile(`\S*postgresql://\S+`).FindAllString(p.report().connectionSteps(), -1)
		if len(printed) != 4 || !strings.Contains(printed[0], "@"+cmp.Or(vip, p.Address)+":5000/") {
			t.Errorf("got %q", printed)
		}
		if text := p.report().connectionSteps(); !strings.Contains(text, "after about 5s, or 35s if a proxy") {
			t.Errorf("the bound differs from that in connect.md:\n%s", text)
		}
		for key, c := range p.report().connections() {
			printed = append(printed, c.Libpq, c.JDBC)
			if strings.Contains(c.JDBC, "&prepareThreshold=0") != strings.HasPrefix(key, "pool_") {
				t.Errorf("%s: got %s", key, c.JDBC)
			}
		}
		bounded := regexp.MustCompile(`^postgresql:.*&connect_timeout=\d+&tcp_user_timeout=\d+&keepalives_idle=1|` +
			`^jdbc:.*&connectTimeout=\d+&socketTimeout=\d+`)
		for _, text := range printed {
			if !bounded.MatchString(text) || !strings.Contains(text, "sslmode=verify-full") {
				t.Errorf("got %s", text)
			}
		}
	}
}

func TestNextSteps_EndWithTokenAndOneString(t *testing.T) {
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	text, all := p.report().nextSteps(t.Context()), p.report().connections()
	_, end, _ := strings.Cut(text, "\n    "+p.Token()+"\n")
	if strings.Count(text, "postgresql://") != 1 || strings.Count(end, "\n") > 6 ||
		!strings.HasSuffix(end, all["write"].Libpq+"\n    # Password: "+p.app.password+"\n") {
		t.Errorf("got:\n%s", text)
	}
	writeFiles(t, p)
	again := mustPlanAgain(t, p, Options{})
	for _, want := range []string{all["write"].LibpqURL + "\n", all["write"].JDBC, p.AdminPassword()} {
		if !strings.Contains(again.report().nextSteps(t.Context()), want) {
			t.Errorf("init without flags omits %s", want)
		}
	}
}
