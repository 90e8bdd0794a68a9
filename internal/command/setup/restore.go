package setup

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
)

// This file implements --restore. Only the first host may bootstrap, so no other one can create a database,
// even if it does not see the repository. The agent then restores bootstrap.data_source and adopts the repository.

const (
	// quietPeriod exceeds the default archive_timeout, within which a cluster that has writes archives a segment.
	quietPeriod = 70 * time.Second
	// aliveTimeout is short, because the hosts of a lost cluster do not respond at all.
	aliveTimeout = 3 * time.Second
)

// restoration is the plan of the first host.
type restoration struct {
	restorePoint
	// cluster is --cluster, or the name in the token.
	cluster string
	// formerHosts comes from the token.
	formerHosts []string
	// droppedVIP is a saved virtual IP address that the new hosts cannot hold.
	droppedVIP string
}

// dataSource is bootstrap.data_source; see config.DataSource.
type dataSource struct {
	Backup     any    `json:"backup"`
	TakeOverAt string `json:"take_over_at"`
	ToTime     string `json:"to_time,omitempty"`
	Timeline   uint32 `json:"timeline,omitempty"`
}

// checkRestoreFlags refuses flags that do not fit together.
func (o Options) checkRestoreFlags() error {
	switch {
	case o.ToTime != "" && !o.Restore:
		return flagError("to-time", o.ToTime, "requires --restore", "for a running cluster, use pghactl restore")
	case o.Timeline != 0 && !o.Restore:
		return flagError("timeline", fmt.Sprint(o.Timeline), "requires --restore",
			"for a running cluster, use pghactl restore")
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

func (o Options) target() config.RecoveryTarget {
	return config.RecoveryTarget{ToTime: o.ToTime, Timeline: o.Timeline}
}

// relocate replaces those choices in a lost cluster's token that the flags of a restore may change.
func (p *plan) relocate() {
	o := p.flags
	p.restore.formerHosts = p.Hosts
	if len(o.Hosts) > 0 {
		p.Hosts = o.Hosts
	}
	if o.Backup != "" && p.Backup == "" { // it excludes a list of repositories
		p.PgBackRest = nil
	}
	p.Backup = cmp.Or(o.Backup, p.Backup)
	p.Port = cmp.Or(o.Port, p.Port)
	p.PGVersion = cmp.Or(o.PGVersion, p.PGVersion)
	p.SynchronousMode = cmp.Or(o.SynchronousMode, p.SynchronousMode)
	p.Pooler = p.Pooler || o.Pooler
	p.VIP = cmp.Or(o.VIP, p.VIP)
	p.DNSName = cmp.Or(o.DNSName, p.DNSName)
}

// planRestore inspects the repository, and takes the cluster's name, version and choices from there.
func (p *plan) planRestore(ctx context.Context) (err error) {
	o := p.flags
	if p.backup.PgBackRest == nil {
		return flagError("backup", "", "required with --restore",
			"name the lost cluster's backups: pgha-agent init --restore --hosts A,B,C --backup LOCATION")
	}
	p.first, p.restore.cluster = true, o.Cluster
	if o.Token != "" {
		p.restore.cluster = p.Cluster
	}
	if err := p.checkPrograms(ctx); err != nil {
		return err
	}
	if p.restore.restorePoint, err = p.findRestorePoint(ctx); err != nil {
		return err
	}
	found := p.restore
	err = cmp.Or(conflict("pg-version", o.PGVersion, found.Backup.Major, "the backup", ""), p.checkTokenCurrent())
	if err != nil {
		return err
	}
	p.Cluster, p.PGVersion = found.Cluster, found.Backup.Major
	if found.Saved != nil {
		if p.settings, _, err = config.ParseDynamic(found.Saved.Settings); err != nil {
			return fmt.Errorf("could not read the saved settings: %w", err)
		}
		given := p.Choices
		p.takeSettings(p.settings)
		p.Backup, p.PgBackRest = given.Backup, given.PgBackRest
		p.Pooler = found.Saved.Pooler || o.Pooler
		p.SynchronousMode = cmp.Or(o.SynchronousMode, p.SynchronousMode)
		p.VIP, p.DNSName = cmp.Or(o.VIP, p.VIP), cmp.Or(o.DNSName, p.DNSName)
		p.hasAppRole = p.settings.Clients.Proxy // only init sets pgha.proxy
	}
	if p.VIP != "" && o.VIP == "" {
		if _, err := findVIPDevice(p.VIP); err != nil { // the new hosts are in another subnet
			p.restore.droppedVIP, p.VIP = p.VIP, ""
		}
	}
	return nil
}

func (p *plan) findRestorePoint(ctx context.Context) (restorePoint, error) {
	result, err := p.runProbe(ctx, probeRequest{Cluster: p.restore.cluster, Find: true, Target: p.flags.target()})
	return result.Found, err
}

// checkTokenCurrent refuses a token that a rotation has replaced. It accepts a later one, because the hosts may have
// been lost before the leader saved the new CA.
func (p *plan) checkTokenCurrent() error {
	saved := p.restore.Saved
	if p.flags.Token == "" || saved == nil || saved.CA == "" {
		return nil
	}
	for _, secret := range slices.Concat(p.Secrets, p.Former) {
		if identity, err := pki.Load(pki.Options{Secret: secret}); err != nil || identity.Status().CAFingerprint == saved.CA {
			return err
		}
	}
	return flagError("token", "", "not the cluster's latest token; its passwords and keys would become valid again",
		"use the token of the last rotation, or see \"Without the token\" in "+
			"/usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
}

// setRestoredSettings sets the bootstrap section of a host of a restore.
func (p *plan) setRestoredSettings() (err error) {
	settings := map[string]any{}
	if p.first {
		if settings, err = p.restoredSettings(); err != nil {
			return fmt.Errorf("could not read the saved settings: %w", err)
		}
		p.DataSource = &dataSource{
			Backup: p.Backup, TakeOverAt: p.restore.LastSegment, ToTime: p.flags.ToTime, Timeline: p.flags.Timeline,
		}
		if len(p.PgBackRest) > 0 {
			p.DataSource.Backup = p.backupSection()
		}
		p.ResetsAdmin = p.flags.Token == "" && p.Adopted == ""
	}
	if p.Adopted != "" { // every host needs the mark, which selects the superuser's rules in pg_hba
		config.MergePatch(settings, map[string]any{"pgha": map[string]any{"adopted": p.Adopted}})
	}
	if len(settings) > 0 {
		p.Settings, err = json.Marshal(settings)
	}
	return err
}

// restoredSettings returns the saved settings, adjusted to the flags.
func (p *plan) restoredSettings() (map[string]any, error) {
	fresh := p.newSettings()
	if p.restore.Saved == nil {
		if p.Adopted != "" { // the agent has no password for the superuser, and other roles must be admitted
			config.MergePatch(fresh, map[string]any{"postgresql": map[string]any{
				"pg_hba": []string{"local all postgres peer", "hostssl all +" + clientsRole + " all md5"},
			}})
		}
		return fresh, nil
	}
	settings, err := jsondoc.Object(p.restore.Saved.Settings)
	if err != nil {
		return nil, err
	}
	saved := p.settings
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
	if p.flags.SynchronousMode != "" {
		patch["synchronous_mode"], patch["synchronous_mode_strict"] = fresh["synchronous_mode"], nil
	}
	alone := p.servers() == 1 && saved.SynchronousModeStrict // no standby could confirm a commit
	if alone {
		patch["synchronous_mode_strict"] = nil
	}
	if p.flags.SynchronousMode != "" || saved.Servers != 0 || alone {
		own["servers"] = p.servers()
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
	if saved.To != "" && p.Backup != "" { // otherwise the section lists its repositories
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

// checkRestoreResumes refuses --restore on a host that was set up without it.
func (p *plan) checkRestoreResumes() error {
	switch o := p.flags; {
	case o.Restore && !p.Restored:
		return flagError("restore", "", p.configFile+" already exists, and a restore needs an empty host",
			"for a running cluster, use pghactl restore\nif it is lost, run systemctl stop 'pgha-*' and move away the "+
				"contents of /etc/pgha and "+baseDir+", and "+backupOptionsFile)
	case o.ToTime != "" && (p.DataSource == nil || p.DataSource.ToTime != o.ToTime):
		return flagError("to-time", o.ToTime, p.configFile+" has another target", "omit --to-time")
	case o.Timeline != 0 && (p.DataSource == nil || p.DataSource.Timeline != o.Timeline):
		return flagError("timeline", fmt.Sprint(o.Timeline), p.configFile+" has another target", "omit --timeline")
	}
	return nil
}

// confirmRestore checks that the cluster is really lost, shows the plan and requests a confirmation.
func (p *plan) confirmRestore(ctx context.Context, console Console) error {
	if !p.Restored || !p.first {
		return nil
	}
	if err := p.checkClusterLost(ctx, console.Err); err != nil {
		return err
	}
	fmt.Fprint(console.Err, p.restorePlan())
	return p.flags.confirm(console)
}

func (p *plan) restorePlan() string {
	r, stamp := p.restore, func(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }
	target := "the end of the archive, last written at " + stamp(r.Archived) + "; unarchived commits are lost"
	if p.flags.ToTime != "" {
		target = stamp(p.flags.target().Time()) + "; the archive was last written at " + stamp(r.Archived)
	}
	if p.flags.Timeline != 0 {
		target = fmt.Sprintf("timeline %d, %s", p.flags.Timeline, target)
	}
	settings := "as last saved in the repository, including any commands in them"
	if r.Saved == nil {
		settings = "none were saved in the repository, so those of a new cluster apply"
	}
	if r.droppedVIP != "" {
		settings += ",\n               without the virtual IP " + r.droppedVIP + " (see --vip)"
	}
	clients := "keep their passwords, and their ca.crt"
	if p.flags.Token == "" {
		clients = "need the new ca.crt, and keep their passwords"
		if p.Adopted == "" {
			clients += ", except that of the role " + adminUser
		}
	}
	writes := "begin after the recovery"
	if p.servers() > 1 {
		writes += fmt.Sprintf("; in strict mode they also wait for the first standby, roughly %s",
			cluster.CloneTime(r.Backup.Size))
	}
	var warnings strings.Builder
	for _, warning := range r.Warnings {
		warnings.WriteString("Warning: " + warning + ".\n")
	}
	return fmt.Sprintf(`
Restore cluster %s (PostgreSQL %d) on %s:
  Backup:      %s, %d MiB, taken at %s
  Recover to:  %s
  Settings:    %s
  Clients:     %s
  Writes:      %s
  Repository:  the restored cluster takes over %s
%sMake sure that no host of the lost cluster can start again.

`, p.Cluster, p.PGVersion, strings.Join(p.Hosts, ", "), r.Backup.Name, r.Backup.Size>>20,
		stamp(r.Backup.Stop), target, settings, clients, writes, cmp.Or(p.Backup, "its repositories"), &warnings)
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

// checkClusterLost returns an error if a member of the cluster responds, or if its archive still grows.
func (p *plan) checkClusterLost(ctx context.Context, progress io.Writer) error {
	const hint = "stop all of its hosts first; to add this host to it, use --join instead of --restore"
	r := p.restore
	urls := memberURLs(r.formerHosts)
	if r.Saved != nil {
		urls = append(urls, strings.TrimSuffix(r.Saved.Leader, "/patroni"))
	}
	if url := p.findRunning(ctx, urls, r.Backup.SystemID); url != "" {
		return flagError("restore", "", "cluster "+p.Cluster+" is still running at "+url, hint)
	}
	if rest := min(quietPeriod-time.Since(r.Archived), quietPeriod); rest > 0 {
		fmt.Fprintf(progress, "WAL was archived very recently. Checking for %.0f s that no more arrives...\n",
			rest.Seconds())
		if !wait.Sleep(ctx, rest) {
			return ctx.Err()
		}
	}
	now, err := p.findRestorePoint(ctx)
	for _, ends := range [][2]string{{r.End, now.End}, {r.LastSegment, now.LastSegment}} {
		if err == nil && ends[0] != ends[1] {
			return flagError("restore", "", "cluster "+p.Cluster+" is still running: it has just archived "+ends[1], hint)
		}
	}
	return err
}

func memberURLs(hosts []string) (urls []string) {
	for _, address := range hosts {
		urls = append(urls, memberURL(address))
	}
	return urls
}

// findRunning returns the first URL of a REST API whose member has the given database system, or "".
func (p *plan) findRunning(ctx context.Context, urls []string, system uint64) string {
	// Without the old token there is no CA. The request has no secret, and the response is only compared.
	configs := []*tls.Config{{InsecureSkipVerify: true}}
	if identity, err := p.identity(); err == nil && p.flags.Token != "" {
		configs = append(configs, identity.ClientConfig())
	}
	results := make(chan string, len(urls)*len(configs))
	for _, url := range urls {
		for _, c := range configs {
			go func() {
				if systemAt(ctx, url, c) == strconv.FormatUint(system, 10) {
					results <- url
				} else {
					results <- ""
				}
			}()
		}
	}
	for range cap(results) {
		if url := <-results; url != "" {
			return url
		}
	}
	return ""
}

// systemAt returns the system identifier in a member's health check, or "" after any failure.
func systemAt(ctx context.Context, url string, c *tls.Config) string {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/health", nil)
	if err != nil {
		return ""
	}
	client := http.Client{Timeout: aliveTimeout, Transport: &http.Transport{TLSClientConfig: c, DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return ""
	}
	defer func() { _ = resp.Body.Close() }() // it was only read
	var status struct {
		SystemID string `json:"database_system_identifier"`
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&status) // another program may have the port
	return status.SystemID
}
