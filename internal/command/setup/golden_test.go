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

	"github.com/pgha/pgha/internal/feature/backup"
)

var update = flag.Bool("update", false, "rewrite the golden files")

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
		o := Options{Token: p.token.encode(p.Choices), Config: DefaultConfig, Restore: restore, Site: "east"}
		all[name], _ = load(t, o, testMachine(t, "db2", "10.0.0.2", "17"))
	}
	first("single", func(o *Options) { o.Hosts = o.Hosts[:1] })
	p := first("first", func(o *Options) {
		o.Pooler, o.Backup, o.DNSName = true, "s3://bucket/main?region=eu-west-1", "db.example.com"
	})
	second("second", p, false)
	second("restore-second", p, true)

	p = first("restore-first", func(o *Options) { o.Backup = "/mnt/backups" })
	p.Restore, p.ToTime, p.restore.LastSegment = true, "2026-01-05 14:30:00+01", "000000020000000000000011"
	p.restore.Saved = &backup.Saved{Settings: []byte(`{"ttl": 40, "pause": true, "maximum_lag_on_failover": 8589934592,
		"postgresql": {"parameters": {"work_mem": "16MB"}}, "pgha": {"backup": {"to": "/mnt/old"}}}`)}
	if err := p.renderRestore(defaults()); err != nil {
		t.Fatal(err)
	}

	p = first("adopt-first", func(o *Options) { o.Adopted = "7001" })
	p.server = testServer("*", map[string]string{"work_mem": "7MB", "log_directory": "/var/log/db"},
		"host all all 10.0.0.0/8 md5")
	p.server.patroni = map[string]any{"pause": true, "maximum_lag_on_failover": 7}
	second("adopt-second", p, false)

	p = first("witness-first", func(o *Options) { o.Witness = true })
	o := Options{Token: p.token.encode(p.Choices), Config: DefaultConfig}
	var err error
	if all["witness"], err = witnessPlan(t.Context(), o, testMachine(t, "small", "10.0.0.3")); err != nil {
		t.Fatal(err)
	}
	return all
}

// describe returns the files of a plan, and the text that init prints. Random values are replaced by their names.
func describe(t *testing.T, p *plan) string {
	t.Helper()
	text := p.configuration()
	if p.Name == "small-witness" {
		text = []byte(p.witnessConfiguration())
	}
	var settings map[string]any
	if err := yaml.Unmarshal(text, &settings); err != nil {
		t.Fatal(err)
	}
	text, _ = yaml.Marshal(settings)
	all := fmt.Sprintf("-- %s --\n%s", p.Config, text)
	if p.Name != "small-witness" {
		all += fmt.Sprintf("-- %s --\n%s", p.poolerEnvFile(), p.poolerEnvironment())
		if len(p.BackupOptions) > 0 {
			all += fmt.Sprintf("-- %s --\n%s", backupOptionsFile, p.backupOptionsText())
		}
		p.NoStart = true
		all += "-- output --\n" + p.nextSteps()
	}
	names := []string{p.token.encode(p.Choices), "TOKEN"}
	for _, account := range []string{"restapi", "superuser", "replication", "rewind", "pooler", "admin"} {
		names = append(names, p.token.password(account), strings.ToUpper(account))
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
		if *update {
			writeTestFile(t, path, got)
		}
		want, _ := os.ReadFile(path)
		if difference := cmp.Diff(string(want), got); difference != "" {
			t.Errorf("%s differs; if that is intended, run the test with -update:\n%s", path, difference)
		}
	}
}
