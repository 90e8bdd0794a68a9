package deploy_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// logLine matches the agent's default log format, which the entrypoint uses too, so that one log parser handles both.
var logLine = regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (INFO|WARNING|ERROR): entrypoint: `)

// stub writes an executable shell script that replaces a program.
func stub(t *testing.T, dir, name, script string) {
	t.Helper()
	if err := pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script)); err != nil {
		t.Fatal(err)
	}
}

// runEntrypoint runs the entrypoint with a stub agent that prints its arguments and environment.
func runEntrypoint(t *testing.T, environment ...string) (stdout, stderr string, status int) {
	t.Helper()
	return runEntrypointWith(t, []string{"/etc/pgha/pgha.yml"}, environment...)
}

func runEntrypointWith(t *testing.T, args []string, environment ...string) (stdout, stderr string, status int) {
	t.Helper()
	bin := t.TempDir()
	stub(t, bin, "pg_isready", "exit 0\n")
	stub(t, bin, "pgha-agent", `case $* in
'tls secret') echo "random-secret-$$" ;;
tls*) password=$(cat); [ "$password" != weak ] || echo 'warning: too weak' >&2; echo "slow-hash-of-$password-in-$5-with-enough-characters" ;;
*) echo "args=$*"; env ;;
esac
`)
	stub(t, bin, "id", `echo "${ID:-999}"`+"\n")
	stub(t, bin, "setpriv", `echo "setpriv $*"`+"\n")
	stub(t, bin, "hostname", `echo "${HOST:-box}"`+"\n")
	stub(t, bin, "mountpoint", `[ "$2" = "$MOUNT" ]`+"\n")
	cmd := exec.CommandContext(t.Context(), "docker/entrypoint", args...)
	cmd.Env = append([]string{"PATH=" + bin + ":/usr/bin:/bin", "PGDATA=" + t.TempDir() + "/pgdata"}, environment...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	err := cmd.Run()
	for line := range strings.Lines(errOut.String()) {
		if !logLine.MatchString(line) {
			t.Errorf("line is not in the agent's log format: %q", line)
		}
	}
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		return out.String(), errOut.String(), exit.ExitCode()
	}
	if err != nil {
		t.Fatal(err)
	}
	return out.String(), errOut.String(), 0
}

func TestEntrypoint_LeavesRootBeforeWriting(t *testing.T) {
	data := filepath.Join(t.TempDir(), "pgdata")
	out, _, _ := runEntrypoint(t, "ID=0", "POSTGRES_PASSWORD=x", "PGHA_NAME=a", "PGDATA="+data)
	if _, err := os.Stat(data + ".pgha"); err == nil || !strings.HasPrefix(out, "setpriv --reuid postgres") {
		t.Errorf("state directory: %v; output: %s", err, out)
	}
}

func secretFile(t *testing.T, secret string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The entrypoint cannot derive the REST API password from a superuser password in a mounted file. The container still
// starts, because the network may be protected, but it logs a warning.
func TestEntrypoint_WarnsAboutUnauthenticatedAPI(t *testing.T) {
	const warning = "the REST API has no authentication"
	custom := filepath.Join(t.TempDir(), "own.yml")
	if err := os.WriteFile(custom, []byte("name: x\npostgresql:\n  superuser: {password: x}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	stdout, stderr, status := runEntrypointWith(t, []string{custom})
	if status != 0 || !strings.Contains(stderr, warning) {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
	if strings.Contains(stdout, "PATRONI_NAME") {
		t.Errorf("a default overrides a setting in the file:\n%s", stdout)
	}
	if _, stderr, _ := runEntrypoint(t, "POSTGRES_PASSWORD=x"); strings.Contains(stderr, warning) {
		t.Errorf("stderr %q", stderr)
	}
}

func TestEntrypoint_SetsDefaults(t *testing.T) {
	secret := secretFile(t, "p'a$(id)\"ss word")
	tests := []struct {
		name        string
		environment []string
		want        []string
		absent      []string
	}{
		{
			name:        "name and addresses default to the host name",
			environment: []string{"POSTGRES_PASSWORD=x"},
			want: []string{
				"args=/etc/pgha/pgha.yml", "PATRONI_NAME=box",
				"PATRONI_POSTGRESQL_CONNECT_ADDRESS=box:5432", "PATRONI_RESTAPI_CONNECT_ADDRESS=box:8008",
				"PATRONI_SUPERUSER_USERNAME=postgres", "PATRONI_SUPERUSER_PASSWORD=x",
				"PATRONI_REPLICATION_USERNAME=replicator", "PATRONI_RESTAPI_USERNAME=pgha",
				"PGHA_EMBEDDED_ETCD_ADVERTISE_PEER=box:2380",
			},
			absent: []string{"PATRONI_RESTAPI_PASSWORD=x", "PATRONI_REPLICATION_PASSWORD=x", "PGHA_EMBEDDED_ETCD_ENABLED"},
		},
		{
			name:        "PGHA_ADDRESS overrides the host name",
			environment: []string{"PGHA_ADDRESS=10.1.2.3", "PATRONI_NAME=a", "POSTGRES_PASSWORD=x"},
			want:        []string{"PATRONI_NAME=a", "PATRONI_POSTGRESQL_CONNECT_ADDRESS=10.1.2.3:5432"},
			absent:      []string{"PGHA_ADDRESS="},
		},
		{
			name:        "variables of the official image",
			environment: []string{"POSTGRES_USER=admin", "POSTGRES_PASSWORD=x", "POSTGRES_DB=shop"},
			want:        []string{"PATRONI_SUPERUSER_USERNAME=admin", "POSTGRES_DB=shop"},
		},
		{
			name:        "external etcd disables the embedded one",
			environment: []string{"POSTGRES_PASSWORD=x", "PATRONI_ETCD3_HOSTS=e:2379", "PGHA_ETCD3_PORT=tcp://10.0.0.1:2379"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "so does ZooKeeper",
			environment: []string{"POSTGRES_PASSWORD=x", "PATRONI_ZOOKEEPER_HOSTS=z:2181"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "so does the Kubernetes API",
			environment: []string{"POSTGRES_PASSWORD=x", "PATRONI_KUBERNETES_NAMESPACE=db"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "a service link variable does not configure etcd",
			environment: []string{"POSTGRES_PASSWORD=x", "PGHA_ETCD3_PORT=tcp://10.0.0.1:2379"},
			absent:      []string{"PGHA_EMBEDDED_ETCD_ENABLED"},
		},
		{
			name:        "PGHA_JOIN",
			environment: []string{"POSTGRES_PASSWORD=x", "PGHA_JOIN=a"},
			want:        []string{"PGHA_EMBEDDED_ETCD_SEEDS=a"},
			absent:      []string{"PGHA_JOIN="},
		},
		{
			name:        "agent variables override those of the official image",
			environment: []string{"POSTGRES_USER=admin", "PATRONI_SUPERUSER_USERNAME=root", "POSTGRES_PASSWORD=x"},
			want:        []string{"PATRONI_SUPERUSER_USERNAME=root"},
		},
		{
			name:        "a secret file is not evaluated",
			environment: []string{"PATRONI_REPLICATION_PASSWORD_FILE=" + secret, "POSTGRES_PASSWORD_FILE=" + secret},
			want: []string{
				"PATRONI_REPLICATION_USERNAME=replicator", "PATRONI_REPLICATION_PASSWORD=p'a$(id)\"ss word", "PATRONI_SUPERUSER_PASSWORD=p'a$(id)\"ss word",
			},
			absent: []string{"PASSWORD_FILE="},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			stdout, stderr, status := runEntrypoint(t, test.environment...)
			if status != 0 {
				t.Fatalf("exit status %d: %s", status, stderr)
			}
			for _, want := range test.want {
				if !strings.Contains("\n"+stdout, "\n"+want+"\n") {
					t.Errorf("no line %q in\n%s", want, stdout)
				}
			}
			for _, absent := range test.absent {
				if strings.Contains(stdout, absent) {
					t.Errorf("unexpected %q in\n%s", absent, stdout)
				}
			}
		})
	}
}

func TestEntrypoint_RejectsInvalidSecrets(t *testing.T) {
	tests := []struct {
		name        string
		environment []string
		want        string
	}{
		{
			name:        "both value and file",
			environment: []string{"POSTGRES_PASSWORD=x", "POSTGRES_PASSWORD_FILE=/dev/null"},
			want:        "both POSTGRES_PASSWORD and POSTGRES_PASSWORD_FILE are set",
		},
		{
			name:        "missing file",
			environment: []string{"PGHA_RESTAPI_PASSWORD_FILE=/nowhere"},
			want:        "PGHA_RESTAPI_PASSWORD_FILE: could not read /nowhere",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			stdout, stderr, status := runEntrypoint(t, test.environment...)
			if status != 1 || !strings.Contains(stderr, test.want) || stdout != "" {
				t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
			}
		})
	}
}

// The entrypoint must fail before it creates a cluster that is unusable or that ignores existing data.
func TestEntrypoint_RejectsUnsafeSetup(t *testing.T) {
	volume := t.TempDir()
	if err := os.WriteFile(filepath.Join(volume, "PG_VERSION"), []byte("15\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	deep := t.TempDir()
	if err := os.MkdirAll(filepath.Join(deep, "15/main"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(deep, "15/main/PG_VERSION"), []byte("15\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	mount := t.TempDir()
	tests := []struct {
		name        string
		environment []string
		want        string
	}{
		{"data directory is the mount point", []string{"POSTGRES_PASSWORD=x", "PGDATA=" + mount, "MOUNT=" + mount}, "set PGDATA=" + mount + "/pgdata"},
		{"generated host name", []string{"POSTGRES_PASSWORD=x", "PGHA_JOIN=a", "HOST=0123456789ab"}, "start the container with --hostname"},
		{"no password", nil, "no superuser password: set POSTGRES_PASSWORD"},
		{"trust authentication instead of a password", []string{"POSTGRES_HOST_AUTH_METHOD=trust"}, "POSTGRES_HOST_AUTH_METHOD is not supported"},
		{
			"data of the official image",
			[]string{"POSTGRES_PASSWORD=x", "PGDATA=" + volume + "/pgdata"},
			"mount its volume at " + volume + "/pgdata",
		},
		{
			"data of Debian's packages",
			[]string{"POSTGRES_PASSWORD=x", "PGDATA=" + deep + "/pgdata"},
			"set PGDATA=" + deep + "/15/main",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			stdout, stderr, status := runEntrypoint(t, test.environment...)
			if status != 1 || !strings.Contains(stderr, test.want) || stdout != "" {
				t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
			}
		})
	}
}

// Without --hostname each container gets a new host name, and a volume may also move to a container with a different
// name. The member keeps its name and uses the new address, unless a name is set explicitly.
func TestEntrypoint_RemembersMemberName(t *testing.T) {
	data := "PGDATA=" + t.TempDir() + "/pgdata"
	for _, test := range []struct{ host, given, name string }{{"first", "", "first"}, {"second", "", "first"}, {"third", "PGHA_NAME=c", ""}, {"fourth", "", "c"}} {
		stdout, stderr, status := runEntrypoint(t, "POSTGRES_PASSWORD=x", data, "HOST="+test.host, test.given)
		address := test.host
		if test.given != "" {
			address = "c"
		}
		if status != 0 || !strings.Contains(stdout, "PATRONI_POSTGRESQL_CONNECT_ADDRESS="+address+":5432\n") ||
			test.name != "" && !strings.Contains(stdout, "PATRONI_NAME="+test.name+"\n") {
			t.Errorf("%v: status %d, stderr %q\n%s", test, status, stderr, stdout)
		}
	}
}

// If a volume is mounted at the parent directory, data in the image's anonymous volume would be lost with the
// container.
func TestEntrypoint_UsesMountedVolume(t *testing.T) {
	for mount, want := range map[string]string{"": "/var/lib/postgresql/data/pgdata", "/var/lib/postgresql": "/var/lib/postgresql/pgdata"} {
		stdout, _, _ := runEntrypoint(t, "POSTGRES_PASSWORD=x", "PGDATA=", "MOUNT="+mount, "PGHA_STATE_DIR="+t.TempDir())
		if !strings.Contains(stdout, "PATRONI_POSTGRESQL_DATA_DIR="+want+"\n") {
			t.Errorf("mounted at %q:\n%s", mount, stdout)
		}
	}
}

// The entrypoint accepts `command: postgres -c name=value`, as the official image does.
func TestEntrypoint_DeclaresCommandLineSettings(t *testing.T) {
	tests := []struct {
		args []string
		want string
	}{
		{[]string{"postgres"}, ""},
		{[]string{"postgres", "-c", "max_connections=200", "--work_mem=4MB"}, "{postgresql: {parameters: { max_connections: '200', work_mem: '4MB',}}}"},
		{[]string{"-cmax_connections=200", "-c", "a.b=it's 1=1"}, "{postgresql: {parameters: { max_connections: '200', a.b: 'it''s 1=1',}}}"},
	}
	for _, test := range tests {
		stdout, stderr, status := runEntrypointWith(t, test.args, "POSTGRES_PASSWORD=x")
		_, got, _ := strings.Cut(stdout, "\nPGHA_DECLARED=")
		got, _, _ = strings.Cut(got, "\n")
		if status != 0 || got != test.want || !strings.HasPrefix(stdout, "args=/etc/pgha/pgha.yml\n") {
			t.Errorf("%q: status %d, declared %q, stderr %q", test.args, status, got, stderr)
		}
	}
	if _, stderr, status := runEntrypointWith(t, []string{"postgres", "-N", "200", "-c", "a=b"}); status != 1 || !strings.Contains(stderr, "unsupported PostgreSQL option -N") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

func TestInitdbWrapper_PassesInitdbArgs(t *testing.T) {
	bin := t.TempDir()
	stub(t, bin, "initdb", `printf '<%s>' "$@"`+"\n")
	text, err := os.ReadFile("docker/pgha-initdb")
	if err != nil {
		t.Fatal(err)
	}
	stub(t, bin, "pgha-initdb", string(text))
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "pgha-initdb"), "--pgdata=/a b", "--locale=C")
	cmd.Env = []string{"PATH=/usr/bin:/bin", `POSTGRES_INITDB_ARGS=--lc-collate=C -c 'a=b c'`}
	if out, err := cmd.CombinedOutput(); string(out) != "<--pgdata=/a b><--locale=C><--lc-collate=C><-c><a=b c>" {
		t.Errorf("%s %v", out, err)
	}
}

func TestInitdbWrapper_DefaultCollationAvoidsCLibrary(t *testing.T) {
	const builtin = "--lc-collate=C --locale-provider=builtin --builtin-locale=C.UTF-8"
	text, err := os.ReadFile("docker/pgha-initdb")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ help, lang, args, added string }{
		{"--builtin-locale", "C.UTF-8", "--encoding=UTF8", builtin},
		{"--icu-locale", "C.UTF-8", "--encoding=UTF8", "--lc-collate=C"},
		{"--builtin-locale", "C.UTF-8", "-E SQL_ASCII", "--lc-collate=C"},
		{"--builtin-locale", "C.UTF-8", "--locale=en_US.UTF-8", ""},
		{"--builtin-locale", "C.UTF-8", "--lc-collate en_US.UTF-8", ""},
		{"--builtin-locale", "en_US.UTF-8", "--encoding=UTF8", ""},
	} {
		bin := t.TempDir()
		stub(t, bin, "initdb", `if [ "$1" = --help ]; then echo `+tt.help+`; else echo "$@"; fi`+"\n")
		stub(t, bin, "pgha-initdb", string(text))
		cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "pgha-initdb"))
		cmd.Env = []string{"PATH=/usr/bin:/bin", "LANG=" + tt.lang, "POSTGRES_INITDB_ARGS=" + tt.args}
		if out, err := cmd.CombinedOutput(); string(out) != strings.TrimSpace(tt.args+" "+tt.added)+"\n" {
			t.Errorf("%+v: got %s, %v", tt, out, err)
		}
	}
}

func TestEntrypoint_RunsOtherPrograms(t *testing.T) {
	if stdout, stderr, status := runEntrypointWith(t, []string{"echo", "hello"}); stdout != "hello\n" || stderr != "" || status != 0 {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
	if stdout, stderr, _ := runEntrypointWith(t, []string{"addresses", "own.yml", "/tmp/s"}); !strings.HasPrefix(stdout, "args=addresses own.yml /tmp/s\n") || stderr != "" {
		t.Errorf("stdout %q, stderr %q", stdout, stderr)
	}
}

func TestImageScripts_AreValidShell(t *testing.T) {
	for _, script := range []string{"docker/entrypoint", "docker/post-bootstrap", "docker/pghactl", "docker/pgha-initdb"} {
		if out, err := exec.CommandContext(t.Context(), "sh", "-n", script).CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", script, err, out)
		}
		info, err := os.Stat(script)
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode()&0o111 == 0 {
			t.Errorf("%s is not executable", script)
		}
	}
}

func TestPostBootstrap_CreatesDatabaseAndRunsScripts(t *testing.T) {
	scripts := t.TempDir()
	// Scripts for the official image are run with bash, unless they are executable.
	passwords := filepath.Join(t.TempDir(), "passwords")
	for name, text := range map[string]string{
		filepath.Join(scripts, "1.sql"): "SELECT 1",
		filepath.Join(scripts, "2.sh"):  "function say() { echo script of $POSTGRES_USER; }; say",
		filepath.Join(scripts, "notes"): "echo no",
		passwords:                       `/a\:b:5432:*:postgres:it\:s a \\secret` + "\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := pgtest.WriteProgram(filepath.Join(scripts, "3.sh"), []byte("#!/bin/sh\n"+`echo "by $0 with $POSTGRES_PASSWORD in $PGDATABASE"`)); err != nil {
		t.Fatal(err)
	}
	const file = "--file %/1.sql host=x dbname=postgres dbname="
	tests := []struct {
		name, environment string
		want              []string
	}{
		{"default database", "", []string{file + "'postgres'", "script of postgres", `by %/3.sh with it:s a \secret in postgres`, "skipping", "%/notes"}},
		{"named after the user", "POSTGRES_USER=admin", []string{"--set database=admin host=x", file + "'admin'", "script of admin"}},
		{"explicit name", "POSTGRES_DB=shop", []string{"--set database=shop host=x", file + "'shop'"}},
		{"a name that must be quoted", "POSTGRES_DB=my 'shop'", []string{"--set database=my 'shop' host=x", file + `'my \'shop\''`}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			bin := t.TempDir()
			stub(t, bin, "psql", `echo "$@"`+"\n")
			cmd := exec.CommandContext(t.Context(), "docker/post-bootstrap", "host=x dbname=postgres")
			cmd.Env = []string{"PATH=" + bin + ":/usr/bin:/bin", "INITDB_DIR=" + scripts, "PGPASSFILE=" + passwords, test.environment}
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			got := strings.ReplaceAll(string(out), scripts, "%")
			for _, want := range test.want {
				if !strings.Contains(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
			}
			if test.environment == "" && strings.Contains(got, "--set database=") {
				t.Errorf("a database was created: %q", got)
			}
		})
	}
}

func TestPostBootstrap_SkipsRestoredCluster(t *testing.T) {
	server, scripts := pgtest.Start(t), t.TempDir()
	server.SQL(t, "CREATE TABLE runs ()")
	if err := os.WriteFile(filepath.Join(scripts, "seed.sql"), []byte("INSERT INTO runs DEFAULT VALUES"), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func() {
		cmd := exec.CommandContext(t.Context(), "docker/post-bootstrap", fmt.Sprint("host=127.0.0.1 user=postgres port=", server.Port))
		cmd.Env = []string{"PATH=" + pgtest.BinDir(t) + ":/usr/bin:/bin", "INITDB_DIR=" + scripts}
		if out, err := cmd.CombinedOutput(); err != nil || server.SQL(t, "SELECT count(*) FROM runs") != "1" {
			t.Fatalf("the script must have run exactly once: %v\n%s", err, out)
		}
	}
	run()
	server.Stop()
	pgtest.MakeFiles(t, server.DataDir, "standby.signal")
	server.Restart(t)
	server.SQL(t, "SELECT pg_promote()")
	run()
}

// Kubernetes makes a new volume group-writable (fsGroup), which PostgreSQL rejects.
func TestEntrypoint_RemovesGroupWritePermission(t *testing.T) {
	data := t.TempDir()
	if err := os.WriteFile(filepath.Join(data, "PG_VERSION"), []byte("15\n"), 0o660); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(data, 0o770|os.ModeSetgid); err != nil {
		t.Fatal(err)
	}
	if _, stderr, status := runEntrypoint(t, "POSTGRES_PASSWORD=x", "PGDATA="+data); status != 0 {
		t.Fatal(stderr)
	}
	if info, err := os.Stat(data); err != nil || info.Mode().Perm() != 0o750 {
		t.Errorf("mode = %v, error = %v; PostgreSQL requires 0750 or less", info.Mode(), err)
	}
}
