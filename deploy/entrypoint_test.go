package deploy_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// logLine is the agent's default line, by which the entrypoint's messages are collected too.
var logLine = regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (INFO|WARNING|ERROR): entrypoint: `)

// stub writes a program that says how it was called.
func stub(t *testing.T, dir, name, script string) {
	t.Helper()
	if err := pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script)); err != nil {
		t.Fatal(err)
	}
}

// runEntrypoint runs the entrypoint with a stand-in for the agent, which prints its arguments and
// its environment.
func runEntrypoint(t *testing.T, environment ...string) (stdout, stderr string, status int) {
	t.Helper()
	return runEntrypointWith(t, []string{"/etc/pgha/pgha.yml"}, environment...)
}

func runEntrypointWith(t *testing.T, args []string, environment ...string) (stdout, stderr string, status int) {
	t.Helper()
	bin := t.TempDir()
	stub(t, bin, "pg_isready", "exit 0\n")
	stub(t, bin, "pgha-agent", `echo "args=$*"; env`+"\n")
	stub(t, bin, "hostname", `echo "${HOST:-box}"`+"\n")
	stub(t, bin, "mountpoint", `[ "$2" = "$MOUNT" ]`+"\n")
	cmd := exec.CommandContext(t.Context(), "docker/entrypoint", args...)
	cmd.Env = append([]string{"PATH=" + bin + ":/usr/bin:/bin", "PGDATA=" + t.TempDir() + "/pgdata"}, environment...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	err := cmd.Run()
	for line := range strings.Lines(errOut.String()) {
		if !logLine.MatchString(line) {
			t.Errorf("not in the format of the agent's log: %q", line)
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

func secretFile(t *testing.T, secret string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// A password in the user's own file is not known here, so the interface's secret cannot be made of it. The image starts all the
// same, since a network may see to that, but says so.
func TestEntrypointNamesAnOpenInterface(t *testing.T) {
	const warning = "who reaches port 8008 may switch over"
	own := filepath.Join(t.TempDir(), "own.yml")
	if err := os.WriteFile(own, []byte("name: x\npostgresql:\n  superuser: {password: x}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	stdout, stderr, status := runEntrypointWith(t, []string{own})
	if status != 0 || !strings.Contains(stderr, warning) {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
	if strings.Contains(stdout, "PATRONI_NAME") {
		t.Errorf("what the file says is overruled:\n%s", stdout)
	}
	if _, stderr, _ := runEntrypoint(t, "POSTGRES_PASSWORD=x"); strings.Contains(stderr, warning) {
		t.Errorf("stderr %q", stderr)
	}
}

func TestEntrypointFillsInTheEnvironment(t *testing.T) {
	secret := secretFile(t, "p'a$(id)\"ss word")
	tests := []struct {
		name        string
		environment []string
		want        []string
		absent      []string
	}{
		{
			name:        "name and addresses are those of the container",
			environment: []string{"POSTGRES_PASSWORD=x"},
			want: []string{
				"args=/etc/pgha/pgha.yml", "PATRONI_NAME=box",
				"PATRONI_POSTGRESQL_CONNECT_ADDRESS=box:5432", "PATRONI_RESTAPI_CONNECT_ADDRESS=box:8008",
				"PATRONI_SUPERUSER_USERNAME=postgres", "PATRONI_SUPERUSER_PASSWORD=x",
				"PATRONI_REPLICATION_USERNAME=postgres", "PATRONI_REPLICATION_PASSWORD=x", "PATRONI_RESTAPI_USERNAME=pgha",
				"PGHA_EMBEDDED_ETCD_ADVERTISE_PEER=box:2380",
			},
			absent: []string{"PATRONI_RESTAPI_PASSWORD=x", "PGHA_EMBEDDED_ETCD_ENABLED"},
		},
		{
			name:        "an address of its own wins over the host name",
			environment: []string{"PGHA_ADDRESS=10.1.2.3", "PATRONI_NAME=a", "POSTGRES_PASSWORD=x"},
			want:        []string{"PATRONI_NAME=a", "PATRONI_POSTGRESQL_CONNECT_ADDRESS=10.1.2.3:5432"},
			absent:      []string{"PGHA_ADDRESS="},
		},
		{
			name:        "the names of the official image are understood",
			environment: []string{"POSTGRES_USER=admin", "POSTGRES_PASSWORD=x", "POSTGRES_DB=shop"},
			want:        []string{"PATRONI_SUPERUSER_USERNAME=admin", "POSTGRES_DB=shop"},
		},
		{
			name:        "an etcd of one's own wins over the embedded one",
			environment: []string{"POSTGRES_PASSWORD=x", "PATRONI_ETCD3_HOSTS=e:2379", "PGHA_ETCD3_PORT=tcp://10.0.0.1:2379"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "an address of a platform's service is no etcd",
			environment: []string{"POSTGRES_PASSWORD=x", "PGHA_ETCD3_PORT=tcp://10.0.0.1:2379"},
			absent:      []string{"PGHA_EMBEDDED_ETCD_ENABLED"},
		},
		{
			name:        "another member is joined",
			environment: []string{"POSTGRES_PASSWORD=x", "PGHA_JOIN=a"},
			want:        []string{"PGHA_EMBEDDED_ETCD_JOIN=a"},
			absent:      []string{"PGHA_JOIN="},
		},
		{
			name:        "the agent's own names win over those of the official image",
			environment: []string{"POSTGRES_USER=admin", "PATRONI_SUPERUSER_USERNAME=root", "POSTGRES_PASSWORD=x"},
			want:        []string{"PATRONI_SUPERUSER_USERNAME=root"},
		},
		{
			name:        "a secret is read from a file without being interpreted",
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
					t.Errorf("%q in\n%s", absent, stdout)
				}
			}
		})
	}
}

func TestEntrypointRefusesUnclearSecrets(t *testing.T) {
	tests := []struct {
		name        string
		environment []string
		want        string
	}{
		{
			name:        "value and file at once",
			environment: []string{"POSTGRES_PASSWORD=x", "POSTGRES_PASSWORD_FILE=/dev/null"},
			want:        "both POSTGRES_PASSWORD and POSTGRES_PASSWORD_FILE are set",
		},
		{
			name:        "a file that is not there",
			environment: []string{"PGHA_RESTAPI_PASSWORD_FILE=/nowhere"},
			want:        "PGHA_RESTAPI_PASSWORD_FILE: cannot read /nowhere",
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

// What would end in a cluster that nobody can use, or beside the data that was meant, ends before anything is made.
func TestEntrypointRefusesWhatCannotBeMeant(t *testing.T) {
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
		{"the volume itself", []string{"POSTGRES_PASSWORD=x", "PGDATA=" + mount, "MOUNT=" + mount}, "set PGDATA=" + mount + "/pgdata"},
		{"a member whose address changes", []string{"POSTGRES_PASSWORD=x", "PGHA_JOIN=a", "HOST=0123456789ab"}, "give the container a --hostname"},
		{"no password", nil, "no password: set POSTGRES_PASSWORD"},
		{"trust in place of a password", []string{"POSTGRES_HOST_AUTH_METHOD=trust"}, "POSTGRES_HOST_AUTH_METHOD has no effect here"},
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

// Without --hostname each container has another host name, and a volume may be given to a container with a name of its own. The
// member stays the one that its cluster knows, at the new address, unless somebody names it.
func TestEntrypointRemembersTheMember(t *testing.T) {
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

// The image's own volume, below a folder where somebody mounted another, would end with the container.
func TestEntrypointTakesTheVolumeThatIsThere(t *testing.T) {
	for mount, want := range map[string]string{"": "/var/lib/postgresql/data/pgdata", "/var/lib/postgresql": "/var/lib/postgresql/pgdata"} {
		stdout, _, _ := runEntrypoint(t, "POSTGRES_PASSWORD=x", "PGDATA=", "MOUNT="+mount, "PGHA_STATE_DIR="+t.TempDir())
		if !strings.Contains(stdout, "PATRONI_POSTGRESQL_DATA_DIR="+want+"\n") {
			t.Errorf("mounted at %q:\n%s", mount, stdout)
		}
	}
}

// `command: postgres -c …`, as for the official image.
func TestEntrypointDeclaresSettings(t *testing.T) {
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
	if _, stderr, status := runEntrypointWith(t, []string{"postgres", "-N", "200", "-c", "a=b"}); status != 1 || !strings.Contains(stderr, "option -N of PostgreSQL") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

func TestInitdbTakesTheArgumentsOfTheOfficialImage(t *testing.T) {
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

func TestEntrypointRunsOtherPrograms(t *testing.T) {
	if stdout, stderr, status := runEntrypointWith(t, []string{"echo", "hello"}); stdout != "hello\n" || stderr != "" || status != 0 {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
	if stdout, stderr, _ := runEntrypointWith(t, []string{"addresses", "own.yml", "/tmp/s"}); !strings.HasPrefix(stdout, "args=addresses own.yml /tmp/s\n") || stderr != "" {
		t.Errorf("stdout %q, stderr %q", stdout, stderr)
	}
}

func TestScriptsOfTheImageAreValidShell(t *testing.T) {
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

func TestPostBootstrapMakesTheNamedDatabaseAndRunsScripts(t *testing.T) {
	scripts := t.TempDir()
	// Scripts for the official image are written for bash, and those that may be executed for what their first line says.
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
		{"no name", "", []string{file + "'postgres'", "script of postgres", `by %/3.sh with it:s a \secret in postgres`, "not run", "%/notes"}},
		{"the user's", "POSTGRES_USER=admin", []string{"--set database=admin host=x", file + "'admin'", "script of admin"}},
		{"a name", "POSTGRES_DB=shop", []string{"--set database=shop host=x", file + "'shop'"}},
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
				t.Errorf("a database was made: %q", got)
			}
		})
	}
}

// Kubernetes does so to a volume that is new to it.
func TestEntrypointTakesDataFromTheGroupThatMayWriteToIt(t *testing.T) {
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
		t.Errorf("mode %v, %v: PostgreSQL starts with 0750 at most", info.Mode(), err)
	}
}
