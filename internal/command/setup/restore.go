package setup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
)

// This file implements --restore. Only the first host may bootstrap, so no other one can create a database,
// even if it does not see the repository. The agent then restores bootstrap.data_source and adopts the repository.

// restoration is the plan of the first host.
type restoration struct {
	restorePoint
	// cluster is --cluster, or the name in the token.
	cluster string
	// formerHosts comes from the token.
	formerHosts []string
	// droppedVIP is a saved virtual IP address that the new hosts cannot hold.
	droppedVIP string
	// bootstrap is the text of that section.
	bootstrap string
}

const restoreExample = "pgha-agent init --restore --hosts A,B,C --backup LOCATION"

// checkRestoreFlags refuses flags that do not fit together.
func (o Options) checkRestoreFlags() error {
	switch {
	case o.ToTime != "" && !o.Restore:
		return flagError("to-time", o.ToTime, "requires --restore", "for a running cluster, use pghactl restore")
	case o.ToTime != "" && o.target().Time().IsZero():
		return flagError("to-time", o.ToTime, "not a time with a UTC offset", "use a time such as '2026-01-05 14:30:00+01'")
	case o.Restore && o.Join:
		return flagError("restore", "", "conflicts with --join", "to add this host to a running cluster, omit --restore")
	case o.Restore && o.Adopt:
		return flagError("restore", "", "conflicts with --adopt", "a restore needs empty hosts: omit one of the two")
	case o.Restore && o.EncryptBackups:
		return flagError("encrypt-backups", "", "conflicts with --restore, which continues the existing repository",
			"omit it\n"+passphraseHint)
	}
	return nil
}

func (o Options) target() config.RecoveryTarget { return config.RecoveryTarget{ToTime: o.ToTime} }

// relocate replaces those choices in a lost cluster's token that the flags of a restore may change.
func (p *plan) relocate(c *Choices) {
	p.restore.formerHosts = c.Hosts
	if len(p.Hosts) > 0 {
		c.Hosts = p.Hosts
	}
	c.Backup, c.Port = cmp.Or(p.Backup, c.Backup), cmp.Or(p.Port, c.Port)
	c.PGVersion = cmp.Or(p.PGVersion, c.PGVersion)
	c.SynchronousMode, c.Pooler = cmp.Or(p.SynchronousMode, c.SynchronousMode), c.Pooler || p.Pooler
	c.VIP, c.DNSName = cmp.Or(p.VIP, c.VIP), cmp.Or(p.DNSName, c.DNSName)
}

// planRestore inspects the repository, and takes the cluster's name, version and choices from there. flags holds the
// options as they were given.
func (p *plan) planRestore(ctx context.Context, flags Options) (err error) {
	if p.Address != p.Hosts[0] {
		if len(flags.Hosts) > 0 || flags.Backup != "" || flags.ToTime != "" {
			return flagError("restore", "", "this host ("+p.Address+") is not the first in --hosts",
				"run this command on "+p.Hosts[0]+", then run the command that it prints on this host")
		}
		return nil
	}
	if p.Backup == "" {
		return flagError("backup", "", "required with --restore", "name the lost cluster's backups: "+restoreExample)
	}
	p.first, p.restore.cluster = true, flags.Cluster
	if p.Token != "" {
		p.restore.cluster = p.Cluster
	}
	if err := p.checkPrograms(ctx); err != nil {
		return err
	}
	if p.restore.restorePoint, err = p.findRestorePoint(ctx); err != nil {
		return err
	}
	found := p.restore
	err = cmp.Or(conflict("pg-version", flags.PGVersion, found.Backup.Major, "the backup", ""), p.checkTokenCurrent())
	if err != nil {
		return err
	}
	p.Cluster, p.PGVersion = found.Cluster, found.Backup.Major
	if found.Saved != nil {
		var settings clusterSettings
		if err := json.Unmarshal(found.Saved.Settings, &settings); err != nil {
			return fmt.Errorf("could not read the saved settings: %w", err)
		}
		location := p.Backup
		p.takeSettings(settings)
		p.Backup, p.Pooler = location, found.Saved.Pooler || flags.Pooler
		p.SynchronousMode = cmp.Or(flags.SynchronousMode, p.SynchronousMode)
		p.VIP, p.DNSName = cmp.Or(flags.VIP, p.storedClients.VIP), cmp.Or(flags.DNSName, p.storedClients.DNSName)
		p.hasAppRole = p.storedClients.Proxy // only init sets pgha.proxy
	}
	if _, err := p.vipFiles(); err != nil && flags.VIP == "" { // the new hosts are in another subnet
		p.restore.droppedVIP, p.VIP = p.VIP, ""
	}
	return nil
}

// checkTokenCurrent refuses a token that a rotation has replaced. It accepts a later one, because the hosts may have
// been lost before the leader saved the new CA.
func (p *plan) checkTokenCurrent() error {
	saved := p.restore.Saved
	if p.Token == "" || saved == nil || saved.CA == "" {
		return nil
	}
	for _, secret := range append([]string{p.token.String()}, p.Former...) {
		if identity, err := pki.Load(pki.Options{Secret: secret}); err != nil || identity.Status().CAFingerprint == saved.CA {
			return err
		}
	}
	return flagError("token", "", "not the cluster's latest token; its passwords and keys would become valid again",
		"use the token of the last rotation, or see \"Without the token\" in docs/how-to/disaster-recovery.md")
}

// bootstrapSection matches that section of a new configuration, with the comment before it.
func bootstrapSection() *regexp.Regexp {
	return regexp.MustCompile(`(?m)^(?:#.*\n)*bootstrap:\n(?:  .*\n)+\n?`)
}

// renderRestore prepares the bootstrap section of the first host.
func (p *plan) renderRestore(flags Options) error {
	var fresh struct {
		Bootstrap struct{ DCS map[string]any }
	}
	if err := yaml.Unmarshal([]byte(p.newConfiguration()), &fresh); err != nil {
		return err
	}
	settings, err := p.restoredSettings(fresh.Bootstrap.DCS, flags)
	if err != nil {
		return fmt.Errorf("could not read the saved settings: %w", err)
	}
	source := map[string]string{"backup": p.Backup, "take_over_at": p.restore.LastSegment}
	if p.ToTime != "" {
		source["to_time"] = p.ToTime
	}
	section := map[string]any{"data_source": source, "dcs": settings}
	if p.Token == "" && p.Adopted == "" { // the password derives from the token, like those of the agent
		section["post_bootstrap"] = fmt.Sprintf(`%q --no-psqlrc -c "DO 'BEGIN ALTER ROLE %s PASSWORD ''%s''; `+
			`EXCEPTION WHEN undefined_object THEN NULL; END'"`, p.BinDir+"/psql", adminUser, p.adminVerifier)
	}
	text := bytes.NewBufferString("# This section restores the cluster only once: while the archive ends at " +
		"take_over_at.\n# Change the settings with \"pghactl edit-config\".\n")
	encoder := yaml.NewEncoder(text)
	encoder.SetIndent(2)
	err = errors.Join(encoder.Encode(map[string]any{"bootstrap": section}), encoder.Close())
	p.restore.bootstrap = text.String() + "\n"
	return err
}

// restoredSettings returns the saved settings, adjusted to the flags. fresh holds those of a new cluster.
func (p *plan) restoredSettings(fresh map[string]any, flags Options) (settings map[string]any, _ error) {
	if p.restore.Saved == nil {
		if p.Adopted != "" { // the agent has no password for the superuser, and other roles must be admitted
			config.MergePatch(fresh, map[string]any{"pgha": map[string]any{"tune": nil}, "postgresql": map[string]any{
				"pg_hba": []string{"local all postgres peer", "hostssl all +" + clientsRole + " all md5"},
			}})
		}
		return fresh, nil
	}
	if err := yaml.Unmarshal(p.restore.Saved.Settings, &settings); err != nil {
		return nil, err
	}
	saved, _, err := config.ParseDynamic(p.restore.Saved.Settings)
	if err != nil {
		return nil, err
	}
	// These keys are requests to the lost cluster, or describe the files of its hosts.
	own := map[string]any{"restore": nil, "postgres_version": nil, "declared": nil}
	defaults, _ := fresh["pgha"].(map[string]any)
	for _, key := range []string{"proxy", "vip", "dns_name"} {
		own[key] = defaults[key]
	}
	patch := map[string]any{"pause": nil, "standby_cluster": nil, "pgha": own}
	if changes := p.backupPatch(saved.Backup); len(changes) > 0 {
		own["backup"] = changes
	}
	if flags.SynchronousMode != "" {
		patch["synchronous_mode"], patch["synchronous_mode_strict"] = fresh["synchronous_mode"], p.strict()
	}
	if old, _ := settings["postgresql"].(map[string]any); old["pg_hba"] == nil { // it was in the hosts' files
		defaults, _ := fresh["postgresql"].(map[string]any)
		patch["postgresql"] = map[string]any{"pg_hba": defaults["pg_hba"]}
	}
	if hba := saved.PostgreSQL.PgHBA; p.Adopted != "" && len(hba) > 0 {
		// Without these rules, the clients of a new host's proxy would pass those for trusted addresses.
		for _, host := range p.Hosts {
			if rules := hostRules(host, "md5"); !slices.Contains(hba, rules[1]) { // md5 also accepts SCRAM
				hba = append(rules, hba...)
			}
		}
		patch["postgresql"] = map[string]any{"pg_hba": hba}
	}
	config.MergePatch(settings, patch)
	return settings, nil
}

// backupPatch returns the changes to the saved section pgha.backup.
func (p *plan) backupPatch(saved config.Backup) map[string]any {
	patch, duplicates := map[string]any{}, map[string]any{}
	if saved.To != "" { // otherwise the section lists its repositories
		patch["to"] = p.Backup
	}
	for name := range p.BackupOptions { // pgBackRest rejects an option that two files set
		if saved.PgBackRest != nil && saved.PgBackRest.Global[name] != "" {
			duplicates[name] = nil
			patch["pgbackrest"] = map[string]any{"global": duplicates}
		}
	}
	return patch
}

// followsRestore reports whether c belongs to a later host of a restore. It has no settings for a bootstrap, except for
// the mark of an adopted cluster.
func followsRestore(c *config.Config) bool {
	b := c.Bootstrap
	return b == nil || b.Adopted && b.DataSource == nil && len(b.DCS) == 1
}

// checkRestoreResumes refuses --restore on a host that was set up without it.
func (p *plan) checkRestoreResumes(c *config.Config) error {
	restores := followsRestore(c) || c.Bootstrap.DataSource != nil
	if p.Restore && !restores {
		return flagError("restore", "", p.Config+" already exists, and a restore needs an empty host",
			"for a running cluster, use pghactl restore\nif it is lost, run systemctl stop 'pgha-*' and move away the "+
				"contents of /etc/pgha and "+baseDir+", and "+backupOptionsFile)
	}
	if p.ToTime != "" && (followsRestore(c) || c.Bootstrap.DataSource.ToTime != p.ToTime) {
		return flagError("to-time", p.ToTime, p.Config+" has another target", "omit --to-time")
	}
	p.hasAppRole, p.Restore = restores && p.storedClients.Proxy, restores && !hasFiles(p.DataDir)
	return nil
}

// confirmRestore checks that the cluster is really lost, shows the plan and requests a confirmation.
func (p *plan) confirmRestore(ctx context.Context, console Console) error {
	if !p.Restore || !p.first {
		return nil
	}
	if err := p.checkClusterLost(ctx, console.Err); err != nil {
		return err
	}
	fmt.Fprint(console.Err, p.restorePlan())
	return p.confirm(console)
}

func (p *plan) restorePlan() string {
	r, stamp := p.restore, func(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }
	target := "the end of the archive, last written at " + stamp(r.Archived) + "; unarchived commits are lost"
	if p.ToTime != "" {
		target = stamp(p.target().Time()) + "; the archive was last written at " + stamp(r.Archived)
	}
	settings := "as last saved in the repository, including any commands in them"
	if r.Saved == nil {
		settings = "none were saved in the repository, so those of a new cluster apply"
	}
	if r.droppedVIP != "" {
		settings += ",\n               without the virtual IP " + r.droppedVIP + " (see --vip)"
	}
	clients := "keep their passwords, and their ca.crt"
	if p.Token == "" {
		clients = "need the new ca.crt, and keep their passwords"
		if p.Adopted == "" {
			clients += ", except that of the role " + adminUser
		}
	}
	return fmt.Sprintf(`
Restore cluster %s (PostgreSQL %d) on %s:
  Backup:      %s, %d MiB, taken at %s
  Recover to:  %s
  Settings:    %s
  Clients:     %s
  Repository:  the restored cluster takes over %s
Make sure that no host of the lost cluster can start again.

`, p.Cluster, p.PGVersion, strings.Join(p.Hosts, ", "), r.Backup.Name, r.Backup.Size>>20,
		stamp(r.Backup.Stop), target, settings, clients, p.Backup)
}

// explainMissingVersion rewords the failure of findPostgres for a restore, whose version is not a choice.
func (p *plan) explainMissingVersion(err error) error {
	major := p.restore.Backup.Major
	if major == 0 {
		return err
	}
	return errhint.With(fmt.Errorf("the backup needs PostgreSQL %d: %s", major, err.Error()),
		"install the package postgresql-%d on all hosts, or set --bin-dir", major)
}
