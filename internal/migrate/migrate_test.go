package migrate

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestTokenChoices_RenamesOnlyOldFields(t *testing.T) {
	const (
		old = `{"y":"77","n":{"l":["x"],"c":["C"],"t":["/t"]},"h":["db1"],"c":"main","p":5432,"v":15,"s":"on","o":true,` +
			`"b":"/b","e":{"c":"d"},"i":"10.0.0.9","d":"db","a":"V","f":["F"],"w":"db3"}`
		want = `{"adopted":"77","app":"V","backup":"/b","backup_options":{"c":"d"},"cluster":"main","dns_name":"db",` +
			`"former":["F"],"hosts":["db1"],"mode":"on","needs":{"libraries":["x"],"locales":["C"],"tablespaces":["/t"]},` +
			`"pooler":true,"port":5432,"version":15,"vip":"10.0.0.9","witness":"db3"}`
	)
	for _, payload := range []string{old, want} {
		if got := string(TokenChoices([]byte(payload))); got != want {
			t.Errorf("got %s", got)
		}
	}
}

func TestBackupState_KeepsTheEvidenceOfBackups(t *testing.T) {
	const (
		old  = `{"jobs":{},"window_start":{"repo1":"W"},"settings":"s","last_full":{"repo1":"L","repo2":"M"}}`
		want = `{"jobs":{},"repos":{"repo1":{"last_full":"L","window_start":"W"},"repo2":{"last_full":"M"}}}`
	)
	for _, value := range []string{old, want} {
		if got := string(BackupState([]byte(value))); got != want {
			t.Errorf("got %s", got)
		}
	}
}

func TestDeclaredSettings_OutliveTheirSection(t *testing.T) {
	parameters := func(values map[string]any) map[string]any { return map[string]any{"parameters": values} }
	stored, _, err := config.Declare([]byte(`{}`), map[string]any{
		"synchronous_mode": "quorum", "pgha": map[string]any{"backup": map[string]any{"to": "/b"}},
		"standby_cluster": map[string]any{"host": "h"},
		"postgresql":      parameters(map[string]any{"work_mem": "7MB", "jit": "off"}),
	})
	if err != nil {
		t.Fatal(err)
	}
	inFile := map[string]any{"postgresql": parameters(map[string]any{"jit": "off"})}
	migrated, changed := DeclaredSettings(stored, inFile)
	if _, again := DeclaredSettings(migrated, inFile); !changed || again {
		t.Fatalf("the first migration has changed the settings: %t; the second: %t", changed, again)
	}
	if strings.Count(string(migrated), "standby_cluster") != 2 {
		t.Errorf("the record of standby_cluster is gone: %s", migrated)
	}
	const want = `{"pgha":{"backup":{"to":"/b"},"declared":{}},"postgresql":{"parameters":{"work_mem":"7MB"}},` +
		`"standby_cluster":{"host":"h"},"synchronous_mode":"quorum"}`
	if got, _, err := config.Declare(migrated, map[string]any{}); err != nil || string(got) != want {
		t.Errorf("without any declared setting: got %s, error %v", got, err)
	}
	if !HasSettings([]byte("roles: []\nsettings: {ttl: 40}")) || HasSettings([]byte("roles: [{name: settings}]")) {
		t.Error("the section was not recognized")
	}
}

func TestLocalConfig_HasExactlyTheEdits(t *testing.T) {
	const generated = "name: a\npgha: {member_hba: true, etcd: {enabled: true}}\nbootstrap: {dcs: {ttl: 30}}\n"
	const header = "# Your own settings, which override the generated file.\n"
	for name, c := range map[string]struct{ old, local, want string }{
		"no edit": {`{"name": "a", pgha: {etcd: {enabled: on}, member_hba: true}, bootstrap: {dcs: {ttl: 9}}}`, "", ""},
		"additions keep their text": {
			generated + "ctl: {password: 0123, user: 'no'}\ntags:\n  nosync: on # slow disk\n", "",
			header + "ctl:\n  password: 0123\n  user: \"no\"\ntags:\n  nosync: on # slow disk\n",
		},
		"change and removal": {
			"name: a\npgha: {etcd: {enabled: false}}\nbootstrap: {dcs: {}}", "",
			header + "pgha:\n  etcd:\n    enabled: false\n  member_hba: null\n",
		},
		"the local file wins": {generated + "tags: {a: 1, b: 2}", "tags: {a: 3}", header + "tags:\n  a: 3\n  b: 2\n"},
	} {
		local := []byte(c.local)
		for range 2 {
			var err error
			local, err = HostFiles{Config: []byte(c.old)}.LocalConfig([]byte(generated), local)
			if err != nil || string(local) != c.want {
				t.Errorf("%s: got %q, error %v", name, local, err)
			}
		}
	}
}

func TestLocalPoolerEnv_HasExactlyTheEdits(t *testing.T) {
	const (
		ports     = "PGHA_PROXY_LISTEN=*:5000\nPGHA_PROXY_READ_LISTEN=*:5001\nPGHA_PROXY_HEALTH_LISTEN=*:5002\n"
		generated = ports + "PGHA_POOLER_SERVER=127.0.0.1:5003\nPGHA_POOLER_SET=\"\n\"\n"
		set       = "PGHA_POOLER_SET=\"\ndefault_pool_size=16\n" +
			"ignore_startup_parameters=extra_float_digits,tcp_user_timeout,keepalives_idle,keepalives_interval\n\"\n"
		old = "# A=b\n" + ports + "PGHA_POOLER_SERVER=127.0.0.1:5000\nPGHA_PROXY_MEMBERS=a:1,b:1,c:1\n" + set
	)
	for edited, want := range map[string]string{
		old:                                   "",
		old + "PGHA_POOLER_POOL_MODE=session": "PGHA_POOLER_POOL_MODE=session\n",
		strings.Replace(old, "=16", "=9", 1):  strings.Replace(set, "=16", "=9", 1),
		strings.Replace(old, "PGHA_PROXY_READ_LISTEN", "#", 1): "PGHA_PROXY_READ_LISTEN=\n",
	} {
		var local []byte
		for range 2 {
			if local = (HostFiles{PoolerEnv: []byte(edited)}).LocalPoolerEnv([]byte(generated), local); string(local) != want {
				t.Errorf("got %q, want %q", local, want)
			}
		}
	}
}

func TestDescription_KeepsHowTheClusterWasCreated(t *testing.T) {
	for bootstrap, want := range map[string]string{
		`{initdb: [data-checksums], dcs: {ttl: 30}}`:              `"restored":false,"settings":{"ttl":30}`,
		`{dcs: {pgha: {adopted: "77"}}}`:                          `"adopted":"77".*"restored":false`,
		`{data_source: {take_over_at: "01"}, post_bootstrap: ls}`: `{"take_over_at":"01"}.*"resets_admin":true,"restored":true`,
		`null`: `"data_source":null.*"restored":true,"vip_device":"eth1"`,
	} {
		files := HostFiles{
			Config: []byte("postgresql: {}\nbootstrap: " + bootstrap), Keepalived: []byte("a {\n    interface eth1\n}"),
			Adoption: []byte(`{"DataDir":"/d","Prepared":true}`),
		}
		got, err := files.Description()
		if err != nil || !regexp.MustCompile(want).Match(got) || !strings.Contains(string(got), `{"data_dir":"/d","prepared":true}`) {
			t.Errorf("%s: got %s, error %v", bootstrap, got, err)
		}
	}
}
