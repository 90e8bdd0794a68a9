package setup

import (
	"reflect"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
)

func TestRestore_SavedSettingsBecomeTheBootstrapSection(t *testing.T) {
	o := defaults()
	o.Backup = "/mnt/moved"
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	p.Restore, p.restore.LastSegment = true, "000000020000000000000011" // YAML could take it for a number
	p.restore.Saved = &backup.Saved{Settings: []byte(`{"ttl": 40, "pause": true, "maximum_lag_on_failover": 8589934592,
		"postgresql": {"parameters": {"work_mem": "16MB"}, "pg_hba": ["hostssl app app all scram-sha-256"]},
		"pgha": {"backup": {"to": "/mnt/old", "drop_wal_below": "never"}, "restore": {"id": "x", "to_latest": true}}}`)}
	if err := p.renderRestore(o); err != nil {
		t.Fatal(err)
	}
	c, err := config.Parse("pgha.yml", p.configuration(), nil)
	if err != nil || len(c.Warnings) > 0 {
		t.Fatal(err, c)
	}
	raw, _ := c.InitialDynamic()
	for text, want := range map[string]bool{
		`"ttl":40`: true, `8589934592`: true, `16MB`: true, `["hostssl app app all scram-sha-256"]`: true,
		`"never"`: true, `/mnt/moved`: true, `/mnt/old`: false, `"pause"`: false, `"restore"`: false,
	} {
		if strings.Contains(string(raw), text) != want {
			t.Errorf("want %s present: %t, in %s", text, want, raw)
		}
	}
	if b := c.Bootstrap; b.DataSource.TakeOverAt != p.restore.LastSegment || strings.Contains(b.PostBootstrap, "CREATE") {
		t.Errorf("unexpected bootstrap section: %+v", b)
	}
}

func TestRestore_LaterHostCannotBootstrap(t *testing.T) {
	o := defaults()
	o.Backup = "/mnt/backups"
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	later := Options{Token: p.token.encode(p.Choices), Restore: true, Config: DefaultConfig}
	if _, c := load(t, later, testMachine(t, "db2", "10.0.0.2", "17")); c.Bootstrap != nil {
		t.Errorf("the second host has the bootstrap section %+v", c.Bootstrap)
	}
}

func TestEncryptBackups_TokenCarriesRandomPassphrase(t *testing.T) {
	o := defaults()
	o.EncryptBackups = true
	m := testMachine(t, "db1", "10.0.0.1", "17")
	if _, err := newPlan(t.Context(), o, m); err == nil || !strings.Contains(errhint.Text(err), "requires --backup") {
		t.Errorf("without a location: %v", err)
	}
	o.Backup = "/mnt/backups"
	p, _ := load(t, o, m)
	other, _ := load(t, o, m)
	second, _ := load(t, Options{Token: p.token.encode(p.Choices), Config: DefaultConfig},
		testMachine(t, "db2", "10.0.0.2", "17"))
	passphrase := p.BackupOptions[cipherPass]
	if passphrase == other.BackupOptions[cipherPass] || p.BackupOptions[cipherType] != "aes-256-cbc" ||
		!reflect.DeepEqual(second.BackupOptions, p.BackupOptions) {
		t.Errorf("options of the first host %v, the second %v, another cluster %v", p.BackupOptions,
			second.BackupOptions, other.BackupOptions)
	}
	if strings.Contains(string(p.configuration()), passphrase) {
		t.Error("the configuration contains the passphrase")
	}
}
