package stack

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
)

// expectObstacle fails unless there is exactly one obstacle, which contains want and has a remedy, or none for "".
func expectObstacle(t *testing.T, f Findings, want string) {
	t.Helper()
	var found []string
	for _, finding := range f {
		if finding.Kind == Obstacle && finding.Remedy != "" {
			found = append(found, finding.Text)
		}
	}
	if want == "" && f.Blocked() || want != "" && (len(found) != 1 || !strings.Contains(found[0], want)) {
		t.Errorf("got the obstacles %q, want %q", found, want)
	}
}

func TestFindings_EachJoinedErrorIsAnObstacle(t *testing.T) {
	var f Findings
	f.Check(errors.Join(errhint.With(errors.New("a"), "x"), nil, errors.Join(errhint.With(errors.New("b"), "y"))))
	if diff := cmp.Diff(Findings{{Obstacle, "a", "x"}, {Obstacle, "b", "y"}}, f); diff != "" {
		t.Error(diff)
	}
}

const haproxyConfig = `global
    maxconn 100
defaults
    mode tcp
listen stats
    bind *:7000
listen write   # for applications
    bind *:5000,:5433
    option httpchk
    server a 10.0.0.1:5432 check port 8008
    server b db2:5432 check port 8008
frontend read
    bind 10.0.0.9:5001
    default_backend standbys
backend standbys
    option httpchk
    http-check send meth GET uri /replica?lag=1MB
    server a 10.0.0.1:5432 check port 8008
`

func TestTranslateHAProxy(t *testing.T) {
	hosts := []string{"10.0.0.1", "db2"}
	var f Findings
	want := Routes{Primary: []int{5000, 5433}, Replicas: []int{5001}, Bound: []int{7000, 5000, 5433, 5001}}
	if diff := cmp.Diff(want, TranslateHAProxy(strings.ReplaceAll(haproxyConfig, "\n", "\r\n"), hosts, 5432, &f)); diff != "" {
		t.Error(diff)
	}
	expectObstacle(t, f, "")
	for _, c := range [][3]string{
		{"db2:5432", "db2:6432", "leads to port 6432"},
		{"/replica?", "/async?", "checks neither"},
		{"10.0.0.9:5001", "*:5002", "cannot use"},
		{"10.0.0.9:5001", "*:5000", "cannot use"},
		{"10.0.0.9:5001", "127.0.0.1:5001", "listens only on"},
		{"10.0.0.9:5001", "*:5001 ssl crt x.pem", "binds with ssl"},
		{"    default_backend", "    tcp-request connection reject if !allowed\n    default_backend", "has a rule"},
		{"    bind *:7000", "    bind *:80\n    server web 10.0.0.7:80", "are not members"},
	} {
		var f Findings
		TranslateHAProxy(strings.Replace(haproxyConfig, c[0], c[1], 1), hosts, 5432, &f)
		expectObstacle(t, f, c[2])
	}
	f = nil
	if TranslateHAProxy(haproxyConfig, []string{"10.9.9.9"}, 5432, &f).Any() || f.Blocked() {
		t.Errorf("the proxy of another cluster counts as this one's: %v", f)
	}
}

const pgbouncerConfig = `[databases]
shop = host=127.0.0.1 dbname=shop
[pgbouncer]
; Debian's default is a session pool
max_client_conn = 500
admin_users = postgres, stats
server_reset_query = DISCARD ALL
`

func TestPooler_Translate(t *testing.T) {
	local := func(host string, port int) bool { return host == "127.0.0.1" && port == 5432 }
	var f Findings
	p := ParsePgBouncer(pgbouncerConfig)
	mode, settings := p.Translate(local, &f)
	want := map[string]string{"default_pool_size": "20", "client_tls_sslmode": "prefer", "max_client_conn": "500", "auth_type": "md5"}
	if diff := cmp.Diff(want, settings); diff != "" || mode != "session" {
		t.Error(mode, diff)
	}
	expectObstacle(t, f, "")
	if diff := cmp.Diff([]string{"shop"}, p.Clients("\"postgres\" \"x\"\n;\"old\" \"y\"\n\"shop\" \"z\"\n")); diff != "" {
		t.Error(diff)
	}
	for _, c := range [][3]string{
		{"dbname=shop", "dbname=other", "alias"},
		{"dbname=shop", "user=owner password=secret", "option user"},
		{"dbname=shop", "pool_mode=transaction", "one mode"},
		{"127.0.0.1", "10.9.9.9", "does not lead"},
		{"max_client_conn = 500", "auth_type = trust", "auth_type"},
		{"max_client_conn = 500", "listen_port = 6543", "port 6543"},
		{"max_client_conn = 500", "%include /etc/more.ini", "%include"},
	} {
		var f Findings
		ParsePgBouncer(strings.Replace(pgbouncerConfig, c[0], c[1], 1)).Translate(local, &f)
		expectObstacle(t, f, c[2])
	}
}

func TestTranslateKeepalived(t *testing.T) {
	const text = "vrrp_script s {\n script \"/usr/local/bin/check x\"\n}\nvrrp_instance v {\n! unicast_peer {\n" +
		" virtual_ipaddress {\n  10.0.0.9/24 dev eth0\n }\n}\n"
	if diff := cmp.Diff([]string{"/usr/local/bin/check"}, KeepalivedScripts(text)); diff != "" {
		t.Error(diff)
	}
	for _, c := range []struct{ text, script, vip, obstacle string }{
		{text, "systemctl is-active haproxy", "10.0.0.9", ""},
		{text, "curl -f localhost:8008/primary", "", ""},
		{strings.Replace(text, "eth0", "\n10.0.0.8", 1), "", "", ""},
		{strings.Replace(text, "!", "", 1), "pidof haproxy", "", ""},
		{strings.Replace(text, "!", "", 1), "systemctl is-active haproxy", "", "checks a service"},
	} {
		var f Findings
		if got := TranslateKeepalived(c.text, c.script, true, &f); got != c.vip {
			t.Errorf("took over %q from %+v", got, c)
		}
		expectObstacle(t, f, c.obstacle)
	}
}

func TestParseArchiveCommand(t *testing.T) {
	for command, want := range map[string]string{
		"pgbackrest --stanza=main archive-push %p":                              "main",
		`/usr/bin/pgbackrest --config /etc/b.conf archive-push --stanza a "%p"`: "a/etc/b.conf",
		"pgbackrest --stanza=main archive-push %p && cp %p /copy":               "",
		"pgbackrest --stanza=main --repo1-path=/x archive-push %p":              "",
		"wal-g wal-push %p": "",
	} {
		if stanza, file := ParseArchiveCommand(command); stanza+file != want {
			t.Errorf("%s: got %q and %q", command, stanza, file)
		}
	}
}

func TestRepositories_KeepRetentionAndSchedules(t *testing.T) {
	const text = "[global]\nrepo-path=/backups/\nretention-full=2\nlog-level-file=off\nrepo2-type=s3\nrepo2-s3-bucket=b\n" +
		"repo2-s3-endpoint=e\nrepo2-s3-region=r\nrepo2-s3-key-secret = hidden\n[main]\npg1-path=/data\nrepo1-retention-full=4\n"
	r, err := ParsePgBackRest(text, "", "main")
	if err != nil {
		t.Fatal(err)
	}
	jobs := BackupJobs("MAILTO=x\n#0 0 * * * pgbackrest --stanza=main backup\n"+
		"30 1 * * 7 postgres test -e /primary && pgbackrest --type=full --stanza=main backup >/dev/null\n"+
		"@hourly pgbackrest backup --stanza main --repo=2\n0 2 * * * pgbackrest --stanza=other backup\n"+
		"0 3 * * * pgbackrest --stanza=main check\n0 4 * * 1 pgbackrest --type=full --stanza=main backup\n", "main")
	var taken []bool
	for _, job := range jobs {
		taken = append(taken, r.Schedule(job, "Europe/Berlin"))
	}
	if diff := cmp.Diff([]bool{true, true, false}, taken); diff != "" {
		t.Error(diff)
	}
	data, _ := json.Marshal(map[string]any{"pgbackrest": r.Section()})
	var section any
	if err := json.Unmarshal(data, &section); err != nil {
		t.Fatal(err)
	}
	backup, err := config.ParseBackup("backup", section)
	if err != nil {
		t.Fatal(err)
	}
	tool := backup.PgBackRest
	got := []string{
		tool.Global["repo1-path"], tool.Global["repo1-retention-full"], tool.Global["repo2-path"], tool.Global["repo2-s3-bucket"],
		tool.Repos[0].Schedules.Full, tool.Repos[1].Schedules.Incremental, r.Secrets["repo2-s3-key-secret"],
	}
	want := []string{"/backups", "4", "/var/lib/pgbackrest", "b", "CRON_TZ=Europe/Berlin 30 1 * * 0", "CRON_TZ=Europe/Berlin @hourly", "hidden"}
	if diff := cmp.Diff(want, got); diff != "" || strings.Contains(string(data), "hidden") {
		t.Error(diff, string(data))
	}
	for _, c := range [][2]string{{"[global]\nrepo1-host=backup\n", ""}, {text, "[global]\nrepo1-path=/x\n"}, {text + "[other]\npg1-path=/o\n", ""}} {
		if _, err := ParsePgBackRest(c[0], c[1], "main"); err == nil {
			t.Errorf("it takes over %q", c)
		}
	}
}

func TestMemberSettings(t *testing.T) {
	parse := func(text string) (doc map[string]any) {
		if err := yaml.Unmarshal([]byte(text), &doc); err != nil {
			t.Fatal(err)
		}
		return doc
	}
	file := parse(`{name: a, raft: {}, log: {dir: /x}, tags: {nofailover: true}, restapi: {listen: "10.0.0.1:8008"}, postgresql: {
  callbacks: {on_start: /x}, authentication: {superuser: {password: p}}, create_replica_method: [pg_clonecluster, barman],
  pg_clonecluster: {command: /debian}, barman: {command: barman}, recovery_conf: {restore_command: r, recovery_min_apply_delay: 1h}}}`)
	var f Findings
	got, _ := yaml.Marshal(MemberSettings(file, true, &f))
	want := parse(`{tags: {nofailover: true}, postgresql: {callbacks: {on_start: /x}, barman: {command: barman},
  create_replica_methods: [barman, basebackup], recovery_conf: {recovery_min_apply_delay: 1h}}}`)
	if diff := cmp.Diff(want, parse(string(got))); diff != "" {
		t.Error(diff)
	}
	expectObstacle(t, f, "")
	MemberSettings(parse(`{restapi: {listen: "0.0.0.0:8009"}}`), false, &f)
	expectObstacle(t, f, "port 8009")
}
