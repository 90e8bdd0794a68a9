package setup

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/hostfile"
)

// YAML could take lastSegment for a number.
const lastSegment = "000000020000000000000011"

// restoreFrom makes p the plan of a restore from a repository with the given saved settings, which may be empty.
func restoreFrom(t *testing.T, p *planned, settings string) {
	t.Helper()
	p.Restored = true
	r := restoration{host: p.host, flags: p.flags, point: restorePoint{LastSegment: lastSegment}}
	var err error
	if settings != "" {
		r.point.Saved = &backup.Saved{Settings: []byte(settings)}
		r.saved, _, err = config.ParseDynamic(r.point.Saved.Settings)
	}
	p.settings = r.saved
	if err := errors.Join(err, r.setBootstrap()); err != nil {
		t.Fatal(err)
	}
}

func TestRestore_SavedSettingsBecomeTheBootstrapSection(t *testing.T) {
	o := defaults()
	o.Backup = "/mnt/moved"
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	p.BackupOptions = map[string]string{cipherType: "aes-256-cbc", cipherPass: "secret"}
	restoreFrom(t, p, `{"ttl": 40, "pause": true, "standby_cluster": {"host": "far"},
		 "maximum_lag_on_failover": 8589934592,
		"postgresql": {"parameters": {"work_mem": "16MB"}, "pg_hba": ["hostssl app app all scram-sha-256"]},
		"pgha": {"backup": {"to": "/mnt/old", "drop_wal_below": "never",
		"pgbackrest": {"global": {"repo1-cipher-type": "aes-256-cbc", "compress-type": "zst"}}},
		"restore": {"id": "x", "to_latest": true}}}`)
	c, err := config.Parse("pgha.yml", configuration(t, p), nil)
	if err != nil || len(c.Warnings) > 0 {
		t.Fatal(err, c)
	}
	raw, _ := c.InitialDynamic()
	for text, want := range map[string]bool{
		`"ttl":40`: true, `8589934592`: true, `16MB`: true, `["hostssl app app all scram-sha-256"]`: true,
		`"never"`: true, `/mnt/moved`: true, `/mnt/old`: false, `"pause"`: false, `"restore"`: false,
		`"standby_cluster"`: false, `cipher-type`: false, `"zst"`: true,
	} {
		if strings.Contains(string(raw), text) != want {
			t.Errorf("want %s present: %t, in %s", text, want, raw)
		}
	}
	if b := c.Bootstrap; b.DataSource.TakeOverAt != lastSegment || b.Roles.IsSet() {
		t.Errorf("unexpected bootstrap section: %+v", b)
	}
}

func TestRestore_SingleServerIsNotStrict(t *testing.T) {
	p, _ := load(t, defaults(), testMachine(t, "db1", "10.0.0.1", "17"))
	p.Hosts = p.Hosts[:1]
	restoreFrom(t, p, `{"synchronous_mode": "quorum", "synchronous_mode_strict": true}`)
	if settings := string(p.Settings); strings.Contains(settings, "strict") || !strings.Contains(settings, `"servers":1`) {
		t.Errorf("commits would wait for a standby that does not exist: %s", settings)
	}
}

func TestRestore_RefusesTokenFromBeforeRotation(t *testing.T) {
	earlier, saved, later := hostfile.NewSecret(), hostfile.NewSecret(), hostfile.NewSecret()
	identity, err := pki.Load(pki.Options{Secret: saved + " " + earlier})
	if err != nil {
		t.Fatal(err)
	}
	p := new(hostfile.Host)
	r := restoration{host: p, flags: Options{Token: "given"}}
	r.point.Saved = &backup.Saved{CA: identity.Status().CAFingerprint}
	for i, given := range []string{earlier, saved, later} {
		p.Secrets = []string{given}
		if err := r.checkTokenCurrent(); (err != nil) != (given == earlier) {
			t.Errorf("after %d rotations: %v", i, err)
		}
		p.Former = append(p.Former, given)
	}
}

func TestRestore_LaterHostCannotBootstrap(t *testing.T) {
	o := defaults()
	o.Backup = "/mnt/backups"
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	later := Options{Token: p.Token(), Restore: true, Config: hostfile.DefaultConfig}
	if _, c := load(t, later, testMachine(t, "db2", "10.0.0.2", "17")); c.Bootstrap != nil {
		t.Errorf("the second host has the bootstrap section %+v", c.Bootstrap)
	}
}

// Without the mark, a host would reject the applications that log in as postgres once it becomes the primary.
func TestRestore_AdoptedClusterKeepsItsSuperuserOnEveryHost(t *testing.T) {
	o := defaults()
	o.Backup, o.Adopted = "/mnt/backups", "7726150435071087056"
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	restoreFrom(t, p, "")
	first, err := config.Parse("pgha.yml", configuration(t, p), nil)
	if err != nil {
		t.Fatal(err)
	}
	if raw, _ := first.InitialDynamic(); !strings.Contains(string(raw), "local all postgres peer") {
		t.Errorf("without saved settings, the agent cannot log in: %s", raw)
	}
	later := Options{Token: p.Token(), Restore: true, Config: hostfile.DefaultConfig}
	_, second := load(t, later, testMachine(t, "db2", "10.0.0.2", "17"))
	for _, c := range []*config.Config{first, second} {
		if c.Bootstrap == nil || !c.Bootstrap.Adopted || c.Bootstrap.PostBootstrap != "" || c.Bootstrap.Roles.IsSet() || passwords(c)[0] != "" ||
			(c.Bootstrap.DataSource == nil) != (c == second) {
			t.Errorf("%s has the bootstrap section %+v, or a password for the superuser", c.Name, c.Bootstrap)
		}
	}
}

func TestEncryptBackups_TokenCarriesRandomPassphrase(t *testing.T) {
	o := defaults()
	o.EncryptBackups = true
	m := testMachine(t, "db1", "10.0.0.1", "17")
	if _, err := planNew(t, o, m); err == nil || !strings.Contains(errhint.Text(err), "requires --backup") {
		t.Errorf("without a location: %v", err)
	}
	o.Backup = "/mnt/backups"
	p, _ := load(t, o, m)
	other, _ := load(t, o, m)
	second, _ := load(t, Options{Token: p.Token(), Config: hostfile.DefaultConfig},
		testMachine(t, "db2", "10.0.0.2", "17"))
	passphrase := p.BackupOptions[cipherPass]
	if passphrase == other.BackupOptions[cipherPass] || p.BackupOptions[cipherType] != "aes-256-cbc" ||
		!reflect.DeepEqual(second.BackupOptions, p.BackupOptions) {
		t.Errorf("options of the first host %v, the second %v, another cluster %v", p.BackupOptions,
			second.BackupOptions, other.BackupOptions)
	}
	if strings.Contains(string(configuration(t, p)), passphrase) {
		t.Error("the configuration contains the passphrase")
	}
}
