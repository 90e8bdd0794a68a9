package config

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func parseBackupText(t *testing.T, text string) (Backup, error) {
	t.Helper()
	n, err := parseYAML("test", []byte("backup: "+text))
	if err != nil {
		t.Fatal(err)
	}
	return ParseBackup(backupPath, n.get("backup").toAny())
}

func TestParseBackup_Locations(t *testing.T) {
	for text, want := range map[string]string{
		"/srv/backups/":       "repo1-path=/srv/backups",
		"file:///srv/backups": "repo1-path=/srv/backups",
		"s3://b":              "repo1-path=/ repo1-s3-bucket=b repo1-s3-endpoint=s3.us-east-1.amazonaws.com repo1-s3-region=us-east-1 repo1-type=s3",
		"s3://b/p?region=r&endpoint=minio:9000": "repo1-path=/p repo1-s3-bucket=b repo1-s3-endpoint=minio:9000 repo1-s3-region=r " +
			"repo1-s3-uri-style=path repo1-type=s3",
		"gs://b/p/":    "repo1-gcs-bucket=b repo1-path=/p repo1-type=gcs",
		"azblob://c/p": "repo1-azure-container=c repo1-path=/p repo1-type=azure",
	} {
		b, err := parseBackupText(t, text)
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		var got []string
		for _, name := range sortedKeys(b.PgBackRest.Global) {
			if name != "repo1-bundle" {
				got = append(got, name+"="+b.PgBackRest.Global[name])
			}
		}
		if strings.Join(got, " ") != want || b.PgBackRest.Repos[0].Schedules.Full == "" {
			t.Errorf("%s: got %v and %+v, want %s and a schedule", text, got, b.PgBackRest.Repos, want)
		}
	}
}

func TestParseBackup_AcceptsOperatorSection(t *testing.T) {
	b, err := parseBackupText(t, `
  pgbackrest:
    image: example/pgbackrest
    configuration: [{secret: {name: s3-credentials}}]
    manual: {repoName: repo1, options: [--type=full]}
    global: {repo1-retention-full: 14, repo2-path: /db/repo2, repo2-bundle: true, repo2-s3-key-type: web-id}
    repos:
      - name: repo1
        schedules: {full: "0 1 * * 0"}
        volume: {volumeClaimSpec: {accessModes: [ReadWriteOnce]}}
      - {name: repo2, s3: {bucket: b, endpoint: e, region: r}}`)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]string{
		"repo1-path": "/pgbackrest/repo1", "repo1-retention-full": "14", "repo2-path": "/db/repo2", "repo2-bundle": "y",
		"repo2-s3-key-type": "web-id", "repo2-type": "s3", "repo2-s3-bucket": "b", "repo2-s3-endpoint": "e", "repo2-s3-region": "r",
	}
	if diff := cmp.Diff(want, b.PgBackRest.Global); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestParseBackup_InvalidInput(t *testing.T) {
	const secret = "hunter22"
	for text, want := range map[string]string{
		`backups`: `pgha.backup: "backups": expected an absolute path`,
		`[a]`:     `pgha.backup: a list`,
		`{pgbackrest: {repos: [{name: repo1, volume: {}, schedules: {full: "61 * * * *"}}]}}`: `repos[0].schedules.full: "61 * * * *": invalid cron line`,
		`{logical: {to: /d, schedule: "0 0 0 * * *"}}`:                                        `logical.schedule: "0 0 0 * * *": invalid cron line`,
		`{logical: {to: /d, schedule: "0 0 30 2 *"}}`:                                         `this date does not exist`,
		`{wal-g: {schedule: "@daily", interval: 6h}}`:                                         `wal-g.interval: "6h0m0s": given together with schedule`,
		`{to: /b, wal-g: {}}`: `only one tool can archive WAL`,
		`{to: /b, pgbackrest: {global: {repo1-s3-key-secret: hunter22}}}`: `set PGBACKREST_REPO1_S3_KEY_SECRET in the agent's environment`,
		`{to: /b, pgbackrest: {global: {repo1-cipher-pass: hunter22}}}`:   `a secret must not be stored`,
		`{to: /b, pgbackrest: {global: {repo1-gcs-key: hunter22}}}`:       `a secret must not be stored`,
		`{wal-g: {env: {AWS_SECRET_ACCESS_KEY: hunter22}}}`:               `a secret must not be stored`,
		`{wal-g: {env: {WALG_SSH_PREFIX: "ssh://u:hunter22@h/p"}}}`:       `a secret must not be stored`,
		`"s3://key:hunter22@b/p"`:                                         `a secret must not be stored`,
		`"s3://key:hunter22/x@b/p"`:                                       `a secret must not be stored`,
		`{logical: {to: "azblob://c?sig=hunter22"}}`:                      `a secret must not be stored`,
		`{wal-g: {env: {LD_PRELOAD: /x.so}}}`:                             `not a setting of WAL-G`,
		`{to: /b, pgbackrest: {global: {pg1-path: /x}}}`:                  `pgha controls this option`,
		`{to: /b, pgbackrest: {global: {repo2-path: /x}}}`:                `has no repo2`,
		`{to: /b, pgbackrest: {global: {process-max: "1\n[main]"}}}`:      `expected a single line`,
		`{pgbackrest: {}}`: `pgbackrest.repos: missing`,
		`{pgbackrest: {repos: [{name: main, volume: {}}]}}`:                    `"main": expected repo1`,
		`{pgbackrest: {repos: [{name: repo1}]}}`:                               `exactly one of s3`,
		`{pgbackrest: {repos: [{name: repo1, s3: {bucket: b, endpoint: e}}]}}`: `repos[0].s3.region: expected`,
		`"s3://b?endpoint=http://minio"`:                                       `requires TLS`,
		`{verify: {}}`:                                                         `no backups to verify`,
		`{to: /b, drop_wal_below: 0}`:                                          `or never`,
		`{to: /b, verfy: {}}`:                                                  `did you mean verify?`,
	} {
		_, err := parseBackupText(t, text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret) {
			t.Errorf("%s:\n got %v\nwant %s", text, err, want)
		}
	}
}

func TestWALReserve_Of(t *testing.T) {
	for text, want := range map[string]int64{"null": 0, "25%": 25e8, "2GB": 2 << 30, "never": 0} {
		b, err := parseBackupText(t, "{to: /b, drop_wal_below: "+text+"}")
		if got := b.DropWALBelow.Of(1e10); err != nil || got != want {
			t.Errorf("%s: got %d and error %v, want %d", text, got, err, want)
		}
	}
}

func TestParseBackup_DropsNoWALByDefault(t *testing.T) {
	for text, want := range map[string]int64{
		"null": 0, "{logical: {to: /d}}": 0, "/b": 0, "{wal-g: {keep: 1}}": 0, "{drop_wal_below: 25%}": 25e8,
	} {
		b, err := parseBackupText(t, text)
		if got := b.DropWALBelow.Of(1e10); err != nil || got != want {
			t.Errorf("%s: got %d and error %v, want %d", text, got, err, want)
		}
	}
}

func TestSchedule_Next(t *testing.T) {
	monday := time.Date(2026, 3, 2, 12, 0, 0, 0, time.FixedZone("east", 3*3600))
	for s, want := range map[Schedule]string{
		{Cron: "0 2 * * *"}:                       "03-03 02:00",
		{Cron: "0 2 15 * 5"}:                      "03-06 02:00", // either day field matches
		{Cron: "CRON_TZ=Europe/Berlin 0 2 * * 7"}: "03-08 01:00",
		{Interval: 6 * time.Hour}:                 "03-02 15:00",
		{}:                                        "01-01 00:00",
	} {
		if got := s.Next(monday).UTC().Format("01-02 15:04"); got != want {
			t.Errorf("%s: got %s, want %s", s, got, want)
		}
	}
}

func TestEffective_BackupControlsArchiving(t *testing.T) {
	local := Default()
	local.Scope, local.Pgha.StateDir, local.PostgreSQL.DataDir = "a/b", "/state", "/data"
	local.PostgreSQL.ParametersPrimary = map[string]string{"archive_command": "true"}
	d, _, err := ParseDynamic([]byte(`{"pgha": {"backup": "/b"}, "postgresql": {"parameters": {"archive_timeout": "5min"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	e := Effective(local, d)
	p := e.For(RolePrimary).Parameters
	if !strings.HasSuffix(p["archive_command"], "; pgbackrest --config-path=/state/backup --stanza=a_b archive-push %p") ||
		p["archive_mode"] != "on" ||
		p["archive_timeout"] != "5min" || !strings.Contains(e.RecoveryConf["restore_command"], "archive-get") || len(e.Warnings) != 1 {
		t.Errorf("got the parameters %v, %v and the warnings %v", p, e.RecoveryConf, e.Warnings)
	}
	const own = `"postgresql": {"parameters": {"archive_command": "cp %p /a/%f"}}`
	if _, why := Refusal([]byte("{"+own+"}"), []byte(`{"pgha": {"backup": "/b"}, `+own+"}")); !strings.Contains(why, "remove archive_command") {
		t.Errorf("a second archive_command is not refused: %q", why)
	}
}

func TestCommandWord_SurvivesShell(t *testing.T) {
	const word = `it's "$(false)" 100%p`
	out, err := exec.Command("sh", "-c", "printf %s "+strings.ReplaceAll(commandWord(word), "%%", "%")).Output()
	if string(out) != word || err != nil {
		t.Errorf("got %q and error %v", out, err)
	}
}

func TestParse_BackupInFileIsDeclared(t *testing.T) {
	const file = "scope: s\nname: n\netcd3: {host: e}\nrestapi: {listen: 10.0.0.1}\n" +
		"postgresql: {listen: 10.0.0.1, data_dir: /data, authentication: {replication: {username: r}}}\n"
	for _, given := range [][2]string{
		{"pgha: {declared: {pgha: {backup: /b}}}", ""},
		{"", "PGHA_BACKUP=/b"},
		{"pgha: {declared: {pgha: {backup: {from: primary}}}}", "PGHA_BACKUP=/b"},
		{"", "PGHA_BACKUP=/b|PGHA_DECLARED={pgha: {backup: {from: primary}}}"},
	} {
		c, err := Parse("f.yml", []byte(file+given[0]), strings.Split(given[1], "|"))
		if err != nil {
			t.Fatal(err)
		}
		raw, _ := c.InitialDynamic()
		if d, _, err := ParseDynamic(raw); err != nil || d.Backup.To != "/b" || c.Pgha.DeclaredID == "" {
			t.Errorf("%v: got %s and error %v", given, raw, err)
		}
	}
	_, err := Parse("f.yml", []byte(file+"pgha:\n  declared:\n    pgha: {backup: {to: b}}\n"), nil)
	if err == nil || !strings.HasPrefix(err.Error(), `pgha.declared.pgha.backup.to: "b": expected`) || !strings.HasSuffix(err.Error(), "(f.yml:8)") {
		t.Errorf("got %v, want the path and the line as written", err)
	}
}

func TestDocs_BackupExamplesAreValid(t *testing.T) {
	guide, err := os.ReadFile("../../docs/how-to/backups.md")
	if err != nil {
		t.Fatal(err)
	}
	tools, err := os.ReadFile("../../docs/how-to/backup-tools.md")
	if err != nil {
		t.Fatal(err)
	}
	guide = append(guide, tools...)
	examples := regexp.MustCompile("(?s)```yaml\npgha:\n  backup:(.*?)```").FindAllSubmatch(guide, -1)
	if len(examples) < 5 {
		t.Errorf("found %d examples", len(examples))
	}
	for _, example := range examples {
		if _, err := parseBackupText(t, string(example[1])); err != nil {
			t.Errorf("%s\n%v", example[1], err)
		}
	}
}

func TestPatch_KeepsBackupLocationUnlessReplaced(t *testing.T) {
	for backup, want := range map[string]string{
		`{"logical":{"to":"/d"}}`:     `{"logical":{"to":"/d"},"to":"/b"}`,
		`{"wal-g":{"keep":2}}`:        `{"wal-g":{"keep":2}}`,
		`{"pgbackrest":{"repos":[]}}`: `{"pgbackrest":{"repos":[]}}`,
		`"/c"`:                        `"/c"`,
	} {
		patch, err := decodeObject([]byte(`{"pgha":{"backup":` + backup + `}}`))
		if err != nil {
			t.Fatal(err)
		}
		got, _, err := Patch([]byte(`{"pgha":{"backup":"/b"}}`), patch)
		if err != nil || string(got) != `{"pgha":{"backup":`+want+`}}` {
			t.Errorf("%s: got %s (%v), want the section %s", backup, got, err, want)
		}
	}
}
