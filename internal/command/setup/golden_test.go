package setup

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
)

var updateGolden = flag.Bool("update", false, "rewrite the golden files")

// modes returns the plan of a host in each mode of init.
func modes(t *testing.T) map[string]*plan {
	t.Helper()
	all := map[string]*plan{}
	first := func(name string, change func(*Options)) *plan {
		o := defaults()
		change(&o)
		m := testMachine(t, "db1", "10.0.0.1", "17")
		m.environ = []string{"PGBACKREST_REPO1_S3_KEY=key", "PGBACKREST_REPO1_S3_KEY_SECRET=a=b"}
		all[name], _ = load(t, o, m)
		return all[name]
	}
	second := func(name string, p *plan, restore bool) {
		o := Options{Token: p.token(), Config: DefaultConfig, Restore: restore, Site: "east"}
		all[name], _ = load(t, o, testMachine(t, "db2", "10.0.0.2", "17"))
	}
	first("single", func(o *Options) { o.Hosts = o.Hosts[:1] })
	p := first("first", func(o *Options) {
		o.Pooler, o.Backup, o.DNSName = true, "s3://bucket/main?region=eu-west-1", "db.example.com"
	})
	second("second", p, false)
	second("restore-second", p, true)

	p = first("restore-first", func(o *Options) { o.Backup = "/mnt/backups" })
	p.flags.ToTime = "2026-01-05 14:30:00+01"
	restoreFrom(t, p, `{"ttl": 40, "pause": true, "maximum_lag_on_failover": 8589934592,
		"postgresql": {"parameters": {"work_mem": "16MB"}}, "pgha": {"backup": {"to": "/mnt/old"}}}`)

	p = first("adopt-first", func(o *Options) { o.Adopted = "7001" })
	s := testServer("*", map[string]string{"work_mem": "7MB", "log_directory": "/var/log/db"},
		"host all all 10.0.0.0/8 md5")
	s.patroni = map[string]any{"pause": true, "maximum_lag_on_failover": 7}
	if err := p.setAdoptedSettings(s); err != nil {
		t.Fatal(err)
	}
	second("adopt-second", p, false)

	first("vip", func(o *Options) { o.VIP = "10.0.0.9" }).VIPDevice = "eth0"

	p = first("witness-first", func(o *Options) { o.Witness = true })
	o := Options{Token: p.token(), Config: DefaultConfig}
	var err error
	if all["witness"], err = newPlan(t.Context(), o, testMachine(t, "small", "10.0.0.3")); err != nil {
		t.Fatal(err)
	}
	return all
}

// describe returns the files of a plan, and the text that init prints. Random values are replaced by their names.
func describe(t *testing.T, p *plan) string {
	t.Helper()
	files, err := p.files()
	if err != nil {
		t.Fatal(err)
	}
	var all string
	for _, f := range files {
		if f.path == p.configFile { // the settings matter here, not their layout
			var settings map[string]any
			if err := yaml.Unmarshal([]byte(f.text), &settings); err != nil {
				t.Fatal(err)
			}
			text, _ := yaml.Marshal(settings)
			f.text = string(text)
		}
		if f.secret && f.path != backupOptionsFile {
			f.text = ""
		}
		all += fmt.Sprintf("-- %s --\n%s", f.path, f.text)
	}
	p.flags.NoStart = true
	all += "-- output --\n" + p.nextSteps(t.Context())
	names := []string{p.token(), "TOKEN"}
	for _, account := range []string{"restapi", "superuser", "replication", "rewind", "pooler", "admin"} {
		names = append(names, p.password(account), strings.ToUpper(account))
	}
	if p.BinDir != "" {
		names = append(names, p.BinDir, "BIN")
	}
	if p.appPassword != "" {
		names = append(names, p.appPassword, "APP")
	}
	return regexp.MustCompile(verifierPattern).ReplaceAllString(strings.NewReplacer(names...).Replace(all), "VERIFIER")
}

func TestFiles_MatchGoldenFilesInEachMode(t *testing.T) {
	for name, p := range modes(t) {
		path, got := filepath.Join("testdata", name+".golden"), describe(t, p)
		if *updateGolden {
			writeTestFile(t, path, got)
		}
		want, _ := os.ReadFile(path)
		if difference := cmp.Diff(string(want), got); difference != "" {
			t.Errorf("%s differs; if that is intended, run the test with -update:\n%s", path, difference)
		}
	}
}
