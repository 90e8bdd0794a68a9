package config

import (
	"slices"
	"strings"
	"testing"
)

// plainFile is a small Patroni file. Each test case inserts lines at one of its marks.
const plainFile = `
scope: main
name: a
restapi:
  listen: 10.0.0.1:8008
  connect_address: 10.0.0.1:8008
  #restapi
etcd3:
  hosts: 10.0.0.1:2379
  #etcd3
bootstrap:
  dcs:
    ttl: 30
    #dcs
    postgresql:
      use_slots: true
      #dcs.postgresql
  #bootstrap
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  #postgresql
  authentication:
    superuser: {username: postgres, password: pass}
    replication: {username: replicator, password: rep-pass}
    #authentication
#top
`

// put writes lines at a mark, with its indentation.
func put(t *testing.T, mark, lines string) string {
	t.Helper()
	before, after, ok := strings.Cut(plainFile, "#"+mark+"\n")
	if !ok {
		t.Fatalf("no place %s", mark)
	}
	indent := before[strings.LastIndexByte(before, '\n')+1:]
	return before + strings.ReplaceAll(lines, "\n", "\n"+indent) + "\n" + after
}

// Common mistakes in long-lived files do not prevent a start, and are reported with a remedy.
func TestParse_CommonMistakesAreReported(t *testing.T) {
	for _, c := range []struct{ mark, lines, message string }{
		{"restapi", "username: admin\npassword: x", "restapi.username: unknown key: it belongs under restapi.authentication"},
		{"restapi", "verify_client: optional", "has no effect without restapi.certfile"},
		{"restapi", "server_tokens: Nothing", "restapi.server_tokens: \"Nothing\": expected original, productonly or minimal; using the default"},
		{"restapi", "authentication:", ""},
		{"restapi", "allowlist: [10.0.0.0/255.255.255.0, 10.0.0.9/255.255.255.255, 0.0.0.0/0.0.0.0]", ""},
		{"restapi", "http_extra_headers: []", ""},
		{"postgresql", "cluster_name: main", "postgresql.cluster_name: unknown key: remove it: it is derived from postgresql.listen and scope"},
		{"top", "ctl: {cafile: /ca.crt}", "ctl.cafile: unknown key: rename it to ctl.cacert"},
		{"postgresql", "work_mem: 64MB", "postgresql.work_mem: unknown key: it belongs under postgresql.parameters"},
		{"postgresql", "auto_explain.log_level: log", "it belongs under postgresql.parameters"},
		{"postgresql", "max_connections: 500", "pghactl edit-config -p max_connections=…"},
		{"postgresql", "synchronous_mode: on", "it belongs under bootstrap.dcs; for a running cluster use pghactl edit-config"},
		{"postgresql", "tags: {nofailover: true}", "postgresql.tags: unknown key: it belongs at the top level"},
		{"postgresql", "watchdog:\n  mode: required", "postgresql.watchdog: unknown key: it belongs at the top level"},
		{"postgresql", "initdb: [data-checksums]", "it belongs under bootstrap"},
		{"postgresql", "parameters:", ""},
		{"postgresql", "parameters: []", ""},
		{"postgresql", "parameters: {ssl: yes, work_mem: 64MB, WORK_MEM: 32MB, port: 1}", "given twice in different case, and the last one applies"},
		{"postgresql", "callbacks: /usr/local/bin/callback", "postgresql.callbacks: a single value: expected a mapping of settings; using the default"},
		{"postgresql", "create_replica_method: [basebackup]", ""},
		{"postgresql", "pg_hba:\n- |\n  # ours\n  local all all peer  # comment\n  host all all 10.0.0.0/8 md5\n- host replication all samenet md5", ""},
		{"postgresql", "pg_hba: [host all all all md5]", "postgresql.pg_hba: no line admits replication"},
		{"postgresql", "basebackup:\n- verbose\n- max-rate: 100M\n- checkpoint: fast\n- progress", "postgresql.basebackup.progress: it affects only the program's output"},
		{"postgresql", "parameters: {wrk_mem: 64MB}", "postgresql.parameters.wrk_mem: not a PostgreSQL parameter: did you mean work_mem?"},
		{"postgresql", "parameters: {edb_redwood_date: on, citus.node_conninfo: x}", ""},
		{"postgresql", "basebackup:\n- max-rate=100M\n- --checkpoint=fast\n- tablespace-mapping: \"'/a=/b'\"", ""},
		{"postgresql", "basebackup: checkpoint=fast", ""},
		{"postgresql", "basebackup:\n  max-rate:\n  checkpoint: fast", "postgresql.basebackup.max-rate: it has no value"},
		{"postgresql", "rewind:\n- progress\n- debug", "postgresql.rewind.debug: it affects"},
		{"postgresql", "pgpass: ~/.pgpass", "postgresql.pgpass: \"~/.pgpass\": expected an absolute path; using the default"},
		{"postgresql", "bin_dir: bin", "postgresql.bin_dir: \"bin\": expected an absolute path"},
		{"postgresql", "pg_ctl_timeout: \"60\"\nuse_unix_socket: 'yes'", ""},
		{"postgresql", "data_dir: /data/pg", "data_dir: given twice, first at file:22, and the last one applies"},
		{"authentication", "pg_rewind: {username: rewinder, password: x}", "postgresql.authentication.pg_rewind: unknown key: did you mean rewind?"},
		{"authentication", "rewind:", ""},
		{"bootstrap", "initdb: [{encoding: UTF-9}, {local: de_DE}]", "bootstrap.initdb.encoding: \"UTF-9\": expected a server encoding"},
		{"bootstrap", "postgresql: {parameters: {work_mem: 1MB}}", "bootstrap.postgresql: unknown key: it belongs under bootstrap.dcs"},
		{"restapi", "verify_client: false", ""},
		{"postgresql", "create_replica_methods: {basebackup: {checkpoint: fast}}", ""},
		{"postgresql", "custom_conf: my.conf", ""},
		{"etcd3", "name: a", "etcd3.name: unknown key: it belongs under the top level or pgha.etcd"},
		{"bootstrap", "users:\n  admin: {password: x, options: [createrole]}", "bootstrap.users: Patroni 4.0 removed this section"},
		{"bootstrap", "databases:\n  app: {owner: admin}", "bootstrap.databases: unknown section"},
		{"bootstrap", "basebackup: [verbose]", "bootstrap.basebackup: unknown key: it belongs under postgresql"},
		{"bootstrap", "ttl: 30", "bootstrap.ttl: unknown key: it belongs under bootstrap.dcs"},
		{"dcs", "parameters: {work_mem: 1MB}", "bootstrap.dcs.parameters: unknown key: it belongs under postgresql"},
		{"dcs", "work_mem: 1MB", "bootstrap.dcs.work_mem: unknown key: it belongs under postgresql.parameters"},
		{"dcs", "use_pg_rewind: true", "bootstrap.dcs.use_pg_rewind: unknown key: it belongs under postgresql"},
		{"dcs", "pg_cluster: main\npg_version: 15", ""},
		{"dcs", "standby_cluster: {host: 10.9.0.1, port: 5432}", ""},
		{"dcs", "standby_cluster: {host: 10.9.0.1, port: http}", "bootstrap.dcs.standby_cluster.port"},
		{"dcs.postgresql", "synchronous_mode: true", "bootstrap.dcs.postgresql.synchronous_mode: unknown key: it belongs at the top level"},
		{"dcs.postgresql", "parameters: {ttl: 30}", "bootstrap.dcs.postgresql.parameters.ttl: not a PostgreSQL parameter: it belongs at the top level"},
		{"dcs.postgresql", "parameters: {use_pg_rewind: true}", "use_pg_rewind: not a PostgreSQL parameter: it belongs under postgresql"},
		{"dcs.postgresql", "max_connections: 500", "bootstrap.dcs.postgresql.max_connections: unknown key: it belongs under postgresql.parameters"},
		{"dcs.postgresql", "parametrs: {work_mem: 1MB}", "bootstrap.dcs.postgresql.parametrs: unknown key: did you mean parameters?"},
		{"dcs.postgresql", "pg_hba: [host all all 0.0.0.0/0 md5]", ""},
		{"top", "tags: {failover_priority: high, nostream: perhaps}", "tags.failover_priority: \"high\": expected a whole number, 0 or more; using the default"},
		{"top", "tags: {replicatefrom: a}", "tags.replicatefrom: \"a\": expected the name of another member; using the default"},
		{"etcd3", "password: x", "etcd3.password: has no effect without etcd3.username"},
		{"top", "use_unix_socket: true", "use_unix_socket: unknown key: it belongs under postgresql"},
		{"top", "ttl: 30", "ttl: it is read only from /config"},
		{"top", "parameters: {work_mem: 1MB}", "parameters: unknown key: it belongs under postgresql"},
		{"top", "tags:\nwatchdog:\nctl:\nlog:\ncitus:\nconsul: {}", ""},
		{"top", "tags: []", ""},
		{"postgresql", "basebackup: [{format: tar}]", "a data directory needs the plain format"},
		{"postgresql", "basebackup: [{compress: gzip}]", "server-gzip"},
		{"top", "log: {level: chatty, file_num: many}", "log.level: \"chatty\""},
		{"top", "log:\n  format: '%(asctime)s %(levelname)s: %(message)s'\n  loggers: {urllib3: WARNING}", "log.loggers: log.level applies"},
		{"top", "log: {format: [message, asctime: ts]}", "log.type: json"},
		{"top", "log: {type: json, format: [message, asctime: ts], dateformat: ''}", ""},
		{"top", "watchdog: {mode: 5, device: watchdog}", "using the default"},
		{"top", "defaults: &d {work_mem: 1MB}", "defaults: unknown key: remove it"},
		{"top", "...", ""},
	} {
		t.Run(c.mark+" "+strings.SplitN(c.lines, "\n", 2)[0], func(t *testing.T) {
			got, err := Parse("file", []byte(put(t, c.mark, c.lines)), nil)
			if err != nil {
				t.Fatalf("does not start:\n%v", err)
			}
			reported := slices.Clone(got.Ignored)
			for _, m := range got.Mistakes {
				reported = append(reported, m.Error())
			}
			for _, w := range got.Warnings {
				reported = append(reported, w.Error())
			}
			all := strings.Join(reported, "\n")
			if c.message == "" && all != "" || !strings.Contains(all, c.message) {
				t.Errorf("got:\n%s\nwant: %s", all, c.message)
			}
			if err := got.Validate(); err != nil {
				t.Errorf("started, and is not valid: %v", err)
			}
		})
	}
}

// These would change the location of data, keys or permissions, or could never start a server or complete a clone.
func TestParse_FatalMistakes(t *testing.T) {
	for _, c := range []struct{ mark, lines, message string }{
		{"top", "citus: {group: 1, database: app}", "pgha does not support Citus"},
		{"top", "etcd: {hosts: 10.0.0.7:2379}", "etcd: with this section Patroni uses etcd's v2 API"},
		{"top", "postgresql: {data_dir: data, listen: 10.0.0.1, connect_address: 10.0.0.1}", "postgresql.data_dir: \"data\": expected an absolute path"}, // and it is given twice
		{"top", "restapi: {listen: 10.0.0.1:8008, connect_address: '10.0.0.1,127.0.0.1:8008'}", "restapi.connect_address: \"10.0.0.1,127.0.0.1:8008\": expected a single address"},
		{"top", "consul: {host: 10.0.0.1}", "consul: unsupported consensus store"},
		{"restapi", "allowlist: [10.0.0.0/255.0.255.0]", "restapi.allowlist[0]: \"10.0.0.0/255.0.255.0\": expected a host name"},
		{"top", "pgha: {network_fense: required}", "did you mean network_fence?"},
		{"top", "pgha: {backup: /b}", "pgha.backup: unknown key: it is a cluster setting: move it to pgha.declared.pgha.backup"},
		{"top", "scope: [a]", "scope: a list: expected a single value"},
		{"top", "name: {{ inventory_hostname }}", "unexpanded template"},
		{"postgresql", "data_dir: data/postgresql0", "expected an absolute path"},
		{"postgresql", "basebackup: [{status-interval: 1s}]", "expected a whole number of seconds"},
		{"postgresql", "basebackup: [{max-rate: 2G}]", "e.g. 100M"},
		{"postgresql", "basebackup: [{waldir: wal}]", "expected an absolute path"},
		{"postgresql", "basebackup: [frobnicate]", "pg_basebackup has no such option"},
		{"postgresql", "rewind: [frobnicate]", "pg_rewind has no such option"},
	} {
		t.Run(c.mark+" "+c.lines, func(t *testing.T) {
			if _, err := Parse("file", []byte(put(t, c.mark, c.lines)), nil); err == nil || !strings.Contains(err.Error(), c.message) {
				t.Errorf("got: %v\nwant: %s", err, c.message)
			}
		})
	}
}

func TestParse_OmittedSettingsUsePatroniDefaults(t *testing.T) {
	text := strings.Replace(plainFile, "\n  connect_address: 10.0.0.1:5432", "", 1)
	text = strings.Replace(text, "superuser: {username: postgres, password: pass}", "superuser: {password: pass}", 1)
	c, err := Parse("file", []byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	if c.PostgreSQL.ConnectAddress != "10.0.0.1:5432" {
		t.Errorf("connect_address: %s", c.PostgreSQL.ConnectAddress)
	}
	empty := text[:strings.Index(text, "bootstrap:")] + "bootstrap:\n" + text[strings.Index(text, "postgresql:\n  listen"):]
	for text, want := range map[string]bool{text: true, empty: true, strings.Replace(empty, "bootstrap:\n", "", 1): false} {
		if c, err := Parse("file", []byte(text), nil); err != nil || (c.Bootstrap != nil) != want {
			t.Errorf("may bootstrap: want %t: %v\n%s", want, err, text)
		}
	}
}

func TestParse_BootstrapStandbyCluster(t *testing.T) {
	c, err := Parse("file", []byte(put(t, "dcs", "standby_cluster: {host: 10.9.0.1}")), nil)
	if err != nil || !c.Bootstrap.StandbyCluster {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestParse_FileEncodings(t *testing.T) {
	for name, text := range map[string]string{
		"a byte order mark": "\ufeff" + plainFile,
		"DOS line endings":  strings.ReplaceAll(plainFile, "\n", "\r\n"),
		"document markers":  "# written by a tool\n---\n" + plainFile + "\n...\n",
		"no final newline":  strings.TrimSpace(plainFile),
		"merge keys":        "x: &x {username: replicator, password: rep-pass}\n" + strings.Replace(plainFile, "{username: replicator, password: rep-pass}", "{<<: *x}", 1),
	} {
		c, err := Parse("file", []byte(text), nil)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if c.Name != "a" || c.PostgreSQL.Authentication.Replication.Username != "replicator" {
			t.Errorf("%s: read as %+v", name, c)
		}
	}
}

// Before `authentication` existed, Patroni used the pg_rewind user if no `superuser` was set (row C-102).
func TestParse_LegacyRewindUserIsSuperuser(t *testing.T) {
	file := plainFile[:strings.Index(plainFile, "  authentication:")] + `
  replication: {username: replicator, password: rep-pass}
  pg_rewind: {username: admin, password: secret}
`
	c, err := Parse("old.yml", []byte(file), nil)
	if err != nil {
		t.Fatal(err)
	}
	if a := c.PostgreSQL.Authentication; a.Superuser.Username != "admin" || a.Superuser.Password.Reveal() != "secret" || a.Rewind.Username != "admin" {
		t.Errorf("superuser %q, for pg_rewind %q", a.Superuser.Username, a.Rewind.Username)
	}
}

// Patroni still enforces `auth`. Ignoring it would leave the REST API unauthenticated.
func TestParse_LegacyRESTCredentials(t *testing.T) {
	c, err := Parse("old.yml", []byte(put(t, "restapi", "auth: 'admin:a:b'")), nil)
	if err != nil {
		t.Fatal(err)
	}
	if a := c.RestAPI.Authentication; a.Username != "admin" || a.Password.Reveal() != "a:b" || len(c.Mistakes) > 0 {
		t.Errorf("user %q, %v", a.Username, c.Mistakes)
	}
}
