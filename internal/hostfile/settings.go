package hostfile

import (
	"encoding/json"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/profile"
)

// syncModes has the value of the setting synchronous_mode for each value of Choices.SynchronousMode.
var syncModes = map[string]any{"off": false, "on": true, "quorum": "quorum"}

// syncModeNames has the value of Choices.SynchronousMode for each parsed setting.
var syncModeNames = map[config.SyncMode]string{config.SyncOff: "off", config.SyncOn: "on", config.SyncQuorum: "quorum"}

// NewSettings returns the settings of a new cluster.
func (c Choices) NewSettings() map[string]any {
	own := map[string]any{"proxy": true, "servers": c.Servers()}
	for key, value := range map[string]string{"vip": c.VIP, "dns_name": c.DNSName, "adopted": c.Adopted} {
		if value != "" {
			own[key] = value
		}
	}
	if backup := c.BackupSection(); len(backup) > 0 {
		backup["verify"] = map[string]any{"schedule": "0 5 * * 6"} // a weekly test restore
		own["backup"] = backup
	}
	settings := profile.Settings()
	if c.Adopted == "" { // other sizes would change the plans of running applications
		config.MergePatch(settings, profile.Tuning())
	}
	config.MergePatch(settings, map[string]any{
		"synchronous_mode": syncModes[c.SynchronousMode],
		"postgresql": map[string]any{
			"pg_hba": []string{
				"# pgha's rules for postgres, replicator and pgha_pooler come first (pgha.member_hba)",
				"local all all scram-sha-256", "hostssl all all all scram-sha-256",
			},
		},
		"pgha": own,
	})
	return settings
}

// TakeSettings replaces the choices that are stored in the cluster's settings.
func (c *Choices) TakeSettings(d config.Dynamic) {
	c.Adopted = d.Adopted
	c.SynchronousMode = syncModeNames[d.WrittenMode]
	c.VIP = d.Clients.VIP
	c.DNSName = d.Clients.DNSName
	var written struct {
		Pgha struct {
			Backup struct{ PgBackRest json.RawMessage }
		}
	}
	if d.Backup.PgBackRest != nil { // the section is valid
		_ = json.Unmarshal(d.Raw, &written) // it fails for a section that is only a location
	}
	if c.Backup != d.Backup.To {
		c.BackupMarker = ""
	}
	c.Backup = d.Backup.To
	c.PgBackRest = written.Pgha.Backup.PgBackRest
}

// HasBackups reports whether the cluster has a repository of pgBackRest.
func (c Choices) HasBackups() bool { return c.Backup != "" || len(c.PgBackRest) > 0 }

// BackupSection returns the keys of pgha.backup that lead to the repositories. It is empty without pgBackRest.
func (c Choices) BackupSection() map[string]any {
	section := map[string]any{}
	if c.Backup != "" {
		section["to"] = c.Backup
	}
	if len(c.PgBackRest) > 0 {
		section["pgbackrest"], _ = jsondoc.Parse(c.PgBackRest) // it is valid JSON
	}
	return section
}

// ParseBackup returns BackupSection as the agent reads it.
func (c Choices) ParseBackup() (config.Backup, error) {
	if !c.HasBackups() {
		return config.Backup{}, nil
	}
	var section any = c.Backup
	if len(c.PgBackRest) > 0 {
		section = c.BackupSection()
	}
	backup, err := config.ParseBackup("--backup", section)
	if err != nil {
		return backup, errhint.With(err,
			"use a directory that all hosts share, or a URL such as s3://bucket/prefix?region=eu-west-1")
	}
	return backup, nil
}
