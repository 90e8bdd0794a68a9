package containercmd

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/container"
)

const (
	deploy      = "../../../deploy/"
	imageConfig = deploy + "docker/pgha.yml"

	password       = "correct horse battery staple 42"
	strongPassword = "POSTGRES_PASSWORD=" + password
)

// logLine matches the agent's default log format, which the entrypoint uses too, so that one log parser handles both.
var logLine = regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (INFO|WARNING|ERROR): entrypoint: `)

// testImage returns a container with a new volume. The variables HOST, MOUNT, RUN and PROGRAMS describe its machine.
func testImage(t *testing.T, environment ...string) (*image, *strings.Builder) {
	t.Helper()
	defaults := []string{"HOST=box", "PGDATA=" + t.TempDir() + "/pgdata", "RUN=" + t.TempDir(), "PROGRAMS=" + t.TempDir()}
	env := container.ParseEnvironment(append(defaults, environment...))
	log := new(strings.Builder)
	return &image{
		host: container.Host{
			Name: env["HOST"], ReadFile: os.ReadFile, Exists: exists,
			IsMountPoint: func(path string) bool { return path == env["MOUNT"] },
		},
		env: env, uid: 999, log: log, defaultConfig: imageConfig, shippedConfig: imageConfig,
		runDir: env["RUN"], programsDir: env["PROGRAMS"],
	}, log
}

// runEntrypoint returns the arguments and the variables of the next program, one per line, and the log.
func runEntrypoint(t *testing.T, environment ...string) (stdout, stderr string, status int) {
	t.Helper()
	return runEntrypointWith(t, []string{imageConfig}, environment...)
}

func runEntrypointWith(t *testing.T, args []string, environment ...string) (stdout, stderr string, status int) {
	t.Helper()
	im, log := testImage(t, environment...)
	next, err := im.start(args)
	for line := range strings.Lines(log.String()) {
		if !logLine.MatchString(line) {
			t.Errorf("line is not in the agent's log format: %q", line)
		}
	}
	if err != nil {
		return "", log.String() + err.Error(), 1
	}
	return fmt.Sprintf("args=%s\n%s\n", strings.Join(next.args, " "), strings.Join(next.env.List(), "\n")), log.String(), 0
}

// writeFile creates a file and its directory, and returns its path.
func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestEntrypoint_LeavesRootBeforeWriting(t *testing.T) {
	data := filepath.Join(t.TempDir(), "pgdata")
	im, _ := testImage(t, strongPassword, "PGHA_NAME=a", "PGDATA="+data)
	im.uid = 0
	next, err := im.start([]string{"postgres", "-c", "work_mem=5MB"})
	want := "setpriv --reuid postgres --regid postgres --init-groups pgha-agent container " + imageConfig
	if got := strings.Join(next.args, " "); got != want || exists(data+".pgha") || next.env["PGHA_DECLARED"] == "" {
		t.Errorf("got %q, %v, with the variables %v", got, err, next.env)
	}
}

func TestEntrypoint_RunsOtherPrograms(t *testing.T) {
	for args, want := range map[string]string{
		"echo hello":               "echo hello",
		"addresses own.yml /tmp/s": "pgha-agent addresses own.yml /tmp/s",
	} {
		stdout, stderr, _ := runEntrypointWith(t, strings.Fields(args))
		if !strings.HasPrefix(stdout, "args="+want+"\n") || stderr != "" {
			t.Errorf("%s: stdout %q, stderr %q", args, stdout, stderr)
		}
	}
}

func TestEntrypoint_AcceptsPatronisCommand(t *testing.T) {
	for _, args := range [][]string{nil, {"patroni"}, {"/usr/local/bin/patroni", imageConfig}} {
		stdout, stderr, _ := runEntrypointWith(t, args, strongPassword)
		if !strings.HasPrefix(stdout, "args=pgha-agent "+imageConfig+"\n") {
			t.Errorf("%q: stdout %q, stderr %q", args, stdout, stderr)
		}
	}
	im, _ := testImage(t, strongPassword)
	im.patroniConfigs = []string{writeFile(t, t.TempDir()+"/patroni.yml", "scope: old")}
	if _, err := im.start(nil); !strings.Contains(fmt.Sprint(err), "default configuration") {
		t.Errorf("with an unused file of Patroni: got %v", err)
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
	if _, stderr, _ := runEntrypoint(t, strongPassword); strings.Contains(stderr, warning) {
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
			environment: []string{strongPassword},
			want: []string{
				"args=pgha-agent " + imageConfig, "PATRONI_NAME=box",
				"PATRONI_POSTGRESQL_CONNECT_ADDRESS=box:5432", "PATRONI_RESTAPI_CONNECT_ADDRESS=box:8008",
				"PATRONI_SUPERUSER_USERNAME=postgres", "PATRONI_SUPERUSER_PASSWORD=" + password,
				"PATRONI_REPLICATION_USERNAME=replicator", "PATRONI_RESTAPI_USERNAME=pgha",
				"PGHA_EMBEDDED_ETCD_ADVERTISE_PEER=box:2380",
			},
			absent: []string{"PATRONI_RESTAPI_PASSWORD=" + password, "PATRONI_REPLICATION_PASSWORD=" + password, "PGHA_EMBEDDED_ETCD_ENABLED"},
		},
		{
			name:        "PGHA_ADDRESS overrides the host name",
			environment: []string{"PGHA_ADDRESS=10.1.2.3", "PATRONI_NAME=a", strongPassword},
			want:        []string{"PATRONI_NAME=a", "PATRONI_POSTGRESQL_CONNECT_ADDRESS=10.1.2.3:5432"},
			absent:      []string{"PGHA_ADDRESS="},
		},
		{
			name:        "variables of the official image",
			environment: []string{"POSTGRES_USER=admin", strongPassword, "POSTGRES_DB=shop"},
			want:        []string{"PATRONI_SUPERUSER_USERNAME=admin", "POSTGRES_DB=shop"},
		},
		{
			name:        "external etcd disables the embedded one",
			environment: []string{strongPassword, "PATRONI_ETCD3_HOSTS=e:2379", "PGHA_ETCD3_PORT=tcp://10.0.0.1:2379"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "so does ZooKeeper",
			environment: []string{strongPassword, "PATRONI_ZOOKEEPER_HOSTS=z:2181"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "so does the Kubernetes API",
			environment: []string{strongPassword, "PATRONI_KUBERNETES_NAMESPACE=db"},
			want:        []string{"PGHA_EMBEDDED_ETCD_ENABLED=false"},
		},
		{
			name:        "a service link variable does not configure etcd",
			environment: []string{strongPassword, "PGHA_ETCD3_PORT=tcp://10.0.0.1:2379"},
			absent:      []string{"PGHA_EMBEDDED_ETCD_ENABLED"},
		},
		{
			name:        "PGHA_JOIN",
			environment: []string{strongPassword, "PGHA_JOIN=a"},
			want:        []string{"PGHA_EMBEDDED_ETCD_SEEDS=a"},
			absent:      []string{"PGHA_JOIN="},
		},
		{
			name:        "agent variables override those of the official image",
			environment: []string{"POSTGRES_USER=admin", "PATRONI_SUPERUSER_USERNAME=root", strongPassword},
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
			environment: []string{strongPassword, "POSTGRES_PASSWORD_FILE=/dev/null"},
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
		{"data directory is the mount point", []string{strongPassword, "PGDATA=" + mount, "MOUNT=" + mount}, "set PGDATA=" + mount + "/pgdata"},
		{"generated host name", []string{strongPassword, "PGHA_JOIN=a", "HOST=0123456789ab"}, "start the container with --hostname"},
		{"no password", nil, "no superuser password: set POSTGRES_PASSWORD"},
		{"trust authentication instead of a password", []string{"POSTGRES_HOST_AUTH_METHOD=trust"}, "POSTGRES_HOST_AUTH_METHOD is not supported"},
		{
			"data of the official image",
			[]string{strongPassword, "PGDATA=" + volume + "/pgdata"},
			"mount its volume at " + volume + "/pgdata",
		},
		{
			"data of Debian's packages",
			[]string{strongPassword, "PGDATA=" + deep + "/pgdata"},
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
		stdout, stderr, status := runEntrypoint(t, strongPassword, data, "HOST="+test.host, test.given)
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
		stdout, _, _ := runEntrypoint(t, strongPassword, "PGDATA=", "MOUNT="+mount, "PGHA_STATE_DIR="+t.TempDir())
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
		{[]string{"postgres", "-c", "max_connections=200", "--work_mem=4MB"}, `{"postgresql":{"parameters":{"max_connections":"200","work_mem":"4MB"}}}`},
		{[]string{"-cmax_connections=200", "-c", "a.b=it's 1=1"}, `{"postgresql":{"parameters":{"a.b":"it's 1=1","max_connections":"200"}}}`},
	}
	for _, test := range tests {
		stdout, stderr, status := runEntrypointWith(t, test.args, strongPassword)
		_, got, _ := strings.Cut(stdout, "\nPGHA_DECLARED=")
		got, _, _ = strings.Cut(got, "\n")
		if status != 0 || got != test.want || !strings.HasPrefix(stdout, "args=pgha-agent "+imageConfig+"\n") {
			t.Errorf("%q: status %d, declared %q, stderr %q", test.args, status, got, stderr)
		}
	}
	if _, stderr, status := runEntrypointWith(t, []string{"postgres", "-N", "200", "-c", "a=b"}); status != 1 || !strings.Contains(stderr, "unsupported PostgreSQL option -N") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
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
	if _, stderr, status := runEntrypoint(t, strongPassword, "PGDATA="+data); status != 0 {
		t.Fatal(stderr)
	}
	if info, err := os.Stat(data); err != nil || info.Mode().Perm() != 0o750 {
		t.Errorf("mode = %v, error = %v; PostgreSQL requires 0750 or less", info.Mode(), err)
	}
}
