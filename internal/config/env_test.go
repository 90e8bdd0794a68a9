package config

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// least returns the minimal environment for an agent.
func least() []string {
	return []string{
		"PATRONI_SCOPE=main",
		"PATRONI_NAME=a",
		"PATRONI_RESTAPI_LISTEN=10.0.0.1:8008",
		"PATRONI_ETCD3_HOSTS='10.0.0.1:2379', '10.0.0.2:2379'",
		"PATRONI_POSTGRESQL_LISTEN=10.0.0.1:5432",
		"PATRONI_POSTGRESQL_CONNECT_ADDRESS=10.0.0.1:5432",
		"PATRONI_POSTGRESQL_DATA_DIR=/data/pg",
		"PATRONI_REPLICATION_USERNAME=replicator",
		"PATRONI_REPLICATION_PASSWORD=rep-pass",
	}
}

func mustLoad(t *testing.T, path string, environ ...string) *Config {
	t.Helper()
	c, err := Load(path, environ)
	if err != nil {
		t.Fatalf("load:\n%v", err)
	}
	return c
}

func TestEnv_WithoutFile(t *testing.T) {
	c := mustLoad(t, "", least()...)
	want := []string{"http://10.0.0.1:2379", "http://10.0.0.2:2379"}
	if diff := cmp.Diff(want, c.Etcd3.Endpoints()); diff != "" {
		t.Errorf("endpoints (-want +got):\n%s", diff)
	}
	if c.Pgha.StateDir != "/data/pg.pgha" || c.PostgreSQL.Authentication.Replication.Password.Reveal() != "rep-pass" {
		t.Errorf("got %+v", c)
	}
}

func TestEnv_Precedence(t *testing.T) {
	file := "testdata/good/minimal.yml"
	if got := mustLoad(t, file).Name; got != "a" {
		t.Errorf("file: got %q", got)
	}
	if got := mustLoad(t, file, "PATRONI_NAME=b").Name; got != "b" {
		t.Errorf("PATRONI_ over the file: got %q", got)
	}
	if got := mustLoad(t, file, "PGHA_NAME=c", "PATRONI_NAME=b").Name; got != "c" {
		t.Errorf("PGHA_ over PATRONI_: got %q", got)
	}
	if got := mustLoad(t, file, "PGHA_NAME=").Name; got != "a" {
		t.Errorf("an empty variable counts as unset: got %q", got)
	}
	// A variable replaces one setting, not the section around it.
	c := mustLoad(t, file, "PATRONI_REPLICATION_PASSWORD=other")
	if u := c.PostgreSQL.Authentication.Replication; u.Username != "replicator" || u.Password.Reveal() != "other" {
		t.Errorf("got user %q, password changed: %t", u.Username, u.Password.Reveal() == "other")
	}
}

func TestEnv_EveryVariableMapsToSetting(t *testing.T) {
	for _, v := range variables() {
		root := newMap("")
		keys := strings.Split(v.path, ".")
		root.at(keys[:len(keys)-1], "").set(keys[len(keys)-1], newText("1", v.name))
		if n := root.get("etcd"); n != nil {
			root.remove("etcd")
			root.set("etcd3", n)
		}
		d := newDecoder()
		d.ignoredKeys = ignoredKeys()
		d.structure(bind("", Default()), root)
		for _, p := range d.problems {
			if strings.Contains(p.Want, "unknown") {
				t.Errorf("%s: %v", v.name, p)
			}
		}
	}
}

// Patroni's variables must keep their names, whatever happens to the structs of the schema.
func TestEnv_PatroniVariables(t *testing.T) {
	var lines []string
	for _, v := range variables() {
		if strings.HasPrefix(v.name, prefixPatroni) {
			lines = append(lines, v.name+" "+v.path)
		}
	}
	slices.Sort(lines)
	compareWithFile(t, strings.Join(lines, "\n"), "testdata/patroni-variables.txt")
}

func TestEnv_ValueTypes(t *testing.T) {
	c := mustLoad(t, "testdata/good/minimal.yml",
		"PGHA_STATE_DIR=/state", "PGHA_SAFETY_MARGIN=2.5", "PGHA_NETWORK_FENCE=Required",
		"PGHA_DECLARED={postgresql: {parameters: {max_connections: '200', 'work_mem': 'it''s'}}}", "PATRONI_LOG_STATIC_FIELDS=a=b,c=1", "PATRONI_LOG_TYPE=json",
		"PATRONI_LOGLEVEL=DEBUG", "PATRONI_LOG_FILE_SIZE=1MB",
		"PATRONI_RESTAPI_USERNAME=admin", "PATRONI_RESTAPI_PASSWORD=12 34#", "PATRONI_RESTAPI_ALLOWLIST=[10.0.0.0/8, host1]",
		"PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS=Yes", "PATRONI_CTL_INSECURE=on", "PATRONI_SUPERUSER_USERNAME=postgres", "PATRONI_SUPERUSER_SSLMODE=require",
		"PATRONI_POSTGRESQL_BIN_PG_ISREADY=isready", "PATRONI_ETCD3_USE_PROXIES=0", "PATRONI_NAMESPACE=db//x/",
		"PGHA_EMBEDDED_ETCD_ENABLED=1", "PGHA_EMBEDDED_ETCD_MANAGED_BY=service", "PGHA_EMBEDDED_ETCD_DATA_DIR=/etcd", "PGHA_EMBEDDED_ETCD_ADVERTISE_PEER=10.0.0.1:2380",
		"PGHA_EMBEDDED_ETCD_SEEDS=10.0.0.1:2379,10.0.0.2",
	)
	declared := map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"max_connections": "200", "work_mem": "it's"}}}
	checks := map[string]bool{
		"state_dir":       c.Pgha.StateDir == "/state",
		"safety_margin":   c.Pgha.SafetyMargin == 2500*time.Millisecond,
		"network_fence":   c.Pgha.NetworkFence == NetworkFenceRequired,
		"declared":        reflect.DeepEqual(c.Pgha.Declared, declared),
		"static_fields":   c.Log.StaticFields["a"] == "b" && c.Log.StaticFields["c"] == "1",
		"level":           c.Log.Level == "debug",
		"file_size":       c.Log.FileSize == 1<<20,
		"password":        c.RestAPI.Authentication.Password.Reveal() == "12 34#",
		"ctl default":     c.Ctl.Authentication.Username == "admin",
		"allowlist":       slices.Equal(c.RestAPI.Allowlist, []string{"10.0.0.0/8", "host1"}),
		"include members": c.RestAPI.AllowlistIncludeMembers,
		"insecure":        c.Ctl.Insecure,
		"rewind default":  c.PostgreSQL.Authentication.Rewind.Username == "postgres",
		"sslmode":         c.PostgreSQL.Authentication.Superuser.SSLMode == "require",
		"bin name":        c.PostgreSQL.BinName.PgIsReady == "isready",
		"namespace":       c.Namespace == "/db/x",
		"etcd seeds":      slices.Equal(c.Pgha.Etcd.Seeds, []string{"10.0.0.1:2379", "10.0.0.2:2379"}),
		"etcd manager":    c.Pgha.Etcd.ManagedBy == ManagedByService,
		"etcd name":       c.Pgha.Etcd.Name == "a",
	}
	for name, ok := range checks {
		if !ok {
			t.Errorf("%s is wrong", name)
		}
	}
}

func TestEnv_ProblemsNameVariable(t *testing.T) {
	_, err := Load("testdata/good/minimal.yml", []string{"PATRONI_POSTGRESQL_LISTEN=foo", "PGHA_EMBEDDED_ETCD_ENABLED=perhaps"})
	want := `pgha.etcd.enabled: "perhaps": expected true or false (PGHA_EMBEDDED_ETCD_ENABLED)
postgresql.listen: "foo": expected host:port, e.g. 0.0.0.0:5432 (PATRONI_POSTGRESQL_LISTEN)`
	if err == nil || err.Error() != want {
		t.Errorf("got:\n%v\nwant:\n%s", err, want)
	}
	var problems Problems
	if !errors.As(err, &problems) || len(problems) != 2 {
		t.Errorf("got %T, want two Problems", err)
	}
}

func TestLoad_MissingFileUsesEnvironment(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "none.yml")
	if _, err := Load(missing, nil); err == nil || !strings.Contains(err.Error(), "no such file") {
		t.Errorf("without variables: got %v", err)
	}
	c := mustLoad(t, missing, least()...)
	if len(c.Warnings) != 1 || !strings.Contains(c.Warnings[0].Want, "does not exist") {
		t.Errorf("got warnings %v", c.Warnings)
	}
	// A whole file in a variable disables the other variables.
	text, err := os.ReadFile("testdata/good/minimal.yml")
	if err != nil {
		t.Fatal(err)
	}
	c = mustLoad(t, missing, "PATRONI_CONFIGURATION="+string(text), "PATRONI_NAME=other")
	if c.Name != "a" {
		t.Errorf("got name %q, want a", c.Name)
	}
	if _, err := Load("", nil); err == nil || !strings.Contains(err.Error(), "no configuration found") {
		t.Errorf("nothing at all: got %v", err)
	}
}

func TestEnv_ConfigurationDoesNotReplaceFile(t *testing.T) {
	c := mustLoad(t, "testdata/good/minimal.yml", "PATRONI_CONFIGURATION=scope: other")
	if c.Scope != "main" {
		t.Errorf("got scope %q", c.Scope)
	}
}

func TestEnv_ServiceLinksAreIgnored(t *testing.T) {
	c := mustLoad(t, "testdata/good/minimal.yml",
		"PGHA_ETCD3_PORT=tcp://10.96.0.7:2379", "PGHA_ETCD3_PORT_2379_TCP_PORT=2379", "PGHA_SERVICE_HOST=10.0.0.9", "PATRONI_SERVICE_PORT=80",
		"PATRONI_CONSUL_SERVICE_HOST=10.0.0.9", "PATRONI_VERSION=4.0.6")
	if c.Etcd3.Port != 2379 || len(c.Warnings) != 0 {
		t.Errorf("got port %d and warnings %v", c.Etcd3.Port, c.Warnings)
	}
}

func TestEnv_MisspelledVariableWarns(t *testing.T) {
	c := mustLoad(t, "testdata/good/minimal.yml", "PGHA_STATEDIR=/x", "PATRONI_RESTAPI_CONECT_ADDRESS=1",
		"PGHA_ETCD_ENABLED=true", "PGHA_PASSWORD=x", "PGHA_FLAVOUR=x")
	want := Problems{
		{Kind: UnknownKey, Path: "PATRONI_RESTAPI_CONECT_ADDRESS", Want: "unknown variable, did you mean PATRONI_RESTAPI_CONNECT_ADDRESS?"},
		{Kind: UnknownKey, Path: "PGHA_ETCD_ENABLED", Want: "unknown variable, did you mean PGHA_EMBEDDED_ETCD_ENABLED?"},
		{Kind: UnknownKey, Path: "PGHA_FLAVOUR", Want: "unknown variable, ignored"},
		{Kind: UnknownKey, Path: "PGHA_PASSWORD", Want: "unknown variable, did you mean PGHA_CTL_PASSWORD?"},
		{Kind: UnknownKey, Path: "PGHA_STATEDIR", Want: "unknown variable, did you mean PGHA_STATE_DIR?"},
	}
	if diff := cmp.Diff(want, c.Warnings); diff != "" {
		t.Errorf("warnings (-want +got):\n%s", diff)
	}
}

func TestEnv_OtherStoreIsRefused(t *testing.T) {
	environ := slices.DeleteFunc(least(), func(s string) bool { return strings.HasPrefix(s, "PATRONI_ETCD3") })
	_, err := Load("", append(environ, "PATRONI_CONSUL_HOST=a:8500"))
	if err == nil || !strings.HasPrefix(err.Error(), "consul: unsupported consensus store") || strings.Contains(err.Error(), "\n") {
		t.Errorf("got %v", err)
	}
}

func TestEnv_SelectsTheStore(t *testing.T) {
	environ := slices.Clip(slices.DeleteFunc(least(), func(s string) bool { return strings.HasPrefix(s, "PATRONI_ETCD3") }))
	c, err := Load("", append(environ, "PATRONI_ZOOKEEPER_HOSTS='a:2182','b'", "PATRONI_ZOOKEEPER_USE_SSL=true",
		`PATRONI_ZOOKEEPER_AUTH_DATA={"digest": "user:secret"}`, `PATRONI_ZOOKEEPER_SET_ACLS={CN=pgha: [ALL]}`))
	if err != nil {
		t.Fatal(err)
	}
	if z := c.ZooKeeper; !slices.Equal(z.Hosts, []string{"a:2182", "b:2181"}) || !z.UseSSL ||
		z.AuthData.Digest.Reveal() != "user:secret" || z.SetACLs["CN=pgha"] != "ALL" {
		t.Errorf("got %+v", z)
	}
	c, err = Load("", append(environ, "PATRONI_KUBERNETES_NAMESPACE=db", "PATRONI_KUBERNETES_LABELS={application: patroni}",
		"PATRONI_KUBERNETES_USE_ENDPOINTS=true", "PATRONI_KUBERNETES_POD_IP=10.0.0.1",
		`PATRONI_KUBERNETES_PORTS=[{"name": "postgresql", "port": 5432}]`))
	if err != nil {
		t.Fatal(err)
	}
	if k := c.Kubernetes; k.Namespace != "db" || k.Labels["application"] != "patroni" || !k.UseEndpoints {
		t.Errorf("got %+v", k)
	}
}

func TestLoad_DirectoryMergesInNameOrder(t *testing.T) {
	c := mustLoad(t, "testdata/good/directory")
	if c.Name != "b" || c.PostgreSQL.ConnectAddress != "10.0.0.2:5432" || c.PostgreSQL.Listen != "10.0.0.1:5432" {
		t.Errorf("got name %q, connect_address %q, listen %q", c.Name, c.PostgreSQL.ConnectAddress, c.PostgreSQL.Listen)
	}
	if _, err := Load(t.TempDir(), nil); err == nil || !strings.Contains(err.Error(), "no *.yml") {
		t.Errorf("empty directory: got %v", err)
	}
}

func TestEnv_SRVOverridesAlias(t *testing.T) {
	file := filepath.Join(t.TempDir(), "c.yml")
	if err := os.WriteFile(file, []byte("etcd3: {discovery_srv: old.example.org}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	environ := slices.DeleteFunc(least(), func(s string) bool { return strings.HasPrefix(s, "PATRONI_ETCD3") })
	if got := mustLoad(t, file, environ...).Etcd3.SRV; got != "old.example.org" {
		t.Errorf("alias: got %q", got)
	}
	if got := mustLoad(t, file, append(environ, "PATRONI_ETCD3_SRV=new.example.org")...).Etcd3.SRV; got != "new.example.org" {
		t.Errorf("variable: got %q", got)
	}
}

func TestLoadClient_NeedsNoServerSettings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ctl.yml")
	text := "scope: main\netcd3: {host: 10.0.0.1}\nctl: {insecure: true}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := LoadClient(file, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Etcd3.Endpoints(); len(got) != 1 || got[0] != "http://10.0.0.1:2379" {
		t.Errorf("got %v", got)
	}
}

// secretSettings returns the paths of the settings of type Secret in a section.
func secretSettings(section reflect.Type, prefix string) (paths []string) {
	for section.Kind() == reflect.Pointer {
		section = section.Elem()
	}
	if section == reflect.TypeFor[Secret]() {
		return []string{prefix}
	}
	if section.Kind() != reflect.Struct {
		return nil
	}
	for field := range section.Fields() {
		if name, _, _ := strings.Cut(field.Tag.Get("yaml"), ","); name != "" && name != "-" {
			paths = append(paths, secretSettings(field.Type, prefix+name+".")...)
		}
	}
	return paths
}

// Package proc recognizes these variables by their names alone.
func TestVariables_SecretsDoNotReachPostgres(t *testing.T) {
	secrets, found := secretSettings(reflect.TypeFor[Config](), ""), 0
	for _, v := range variables() {
		if !slices.ContainsFunc(secrets, func(path string) bool { return strings.HasPrefix(path, v.path+".") }) {
			continue
		}
		found++
		t.Setenv(v.name, "secret")
		if slices.Contains(proc.Environment(), v.name+"=secret") {
			t.Errorf("%s holds the secret %s, but is passed to PostgreSQL", v.name, v.path)
		}
	}
	if found < 15 {
		t.Errorf("found only %d variables for the secrets %q", found, secrets)
	}
}

func TestLoad_RefusesTheFormerVariableOfTheSeeds(t *testing.T) {
	_, err := Load("testdata/good/minimal.yml", []string{"PGHA_EMBEDDED_ETCD_JOIN=a,b"})
	if err == nil || !strings.Contains(err.Error(), "PGHA_EMBEDDED_ETCD_SEEDS") {
		t.Errorf("got %v, want the new name", err)
	}
}
