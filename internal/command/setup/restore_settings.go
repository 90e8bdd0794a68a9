package setup

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// setBootstrap sets the bootstrap section of the first host.
func (r *restoration) setBootstrap() error {
	h := r.host
	settings, err := r.settings()
	if err != nil {
		return fmt.Errorf("could not read the saved settings: %w", err)
	}
	h.DataSource = &hostfile.DataSource{
		Backup: h.Backup, TakeOverAt: r.point.LastSegment, ToTime: r.flags.ToTime, Timeline: r.flags.Timeline,
	}
	if len(h.PgBackRest) > 0 {
		h.DataSource.Backup = h.BackupSection()
	}
	h.ResetsAdmin = r.flags.Token == "" && h.Adopted == ""
	return setRestoredSettings(h, settings)
}

// setRestoredSettings gives a host of a restore its bootstrap settings, which are empty on all but the first.
func setRestoredSettings(h *hostfile.Host, settings map[string]any) (err error) {
	if h.Adopted != "" { // every host needs the mark, which selects the superuser's rules in pg_hba
		config.MergePatch(settings, map[string]any{"pgha": map[string]any{"adopted": h.Adopted}})
	}
	if len(settings) > 0 {
		h.Settings, err = json.Marshal(settings)
	}
	return err
}

// settings returns the saved settings, adjusted to the flags.
func (r *restoration) settings() (map[string]any, error) {
	h := r.host
	fresh := h.NewSettings()
	if r.point.Saved == nil {
		return unsavedSettings(h), nil
	}
	settings, err := jsondoc.Object(r.point.Saved.Settings)
	if err != nil {
		return nil, err
	}
	saved := r.saved
	// These keys are requests to the lost cluster, or describe the files of its hosts.
	own := map[string]any{"restore": nil, "postgres_version": nil, "declared": nil}
	defaults, _ := fresh["pgha"].(map[string]any)
	for _, key := range []string{"proxy", "vip", "dns_name"} {
		own[key] = defaults[key]
	}
	patch := map[string]any{"pause": nil, "standby_cluster": nil, "pgha": own}
	if changes := backupPatch(h, saved.Backup); len(changes) > 0 {
		own["backup"] = changes
	}
	if r.flags.SynchronousMode != "" {
		patch["synchronous_mode"] = fresh["synchronous_mode"]
		patch["synchronous_mode_strict"] = nil
	}
	alone := h.Servers() == 1 && saved.SynchronousModeStrict // no standby could confirm a commit
	if alone {
		patch["synchronous_mode_strict"] = nil
	}
	if r.flags.SynchronousMode != "" || saved.Servers != 0 || alone {
		own["servers"] = h.Servers()
	}
	if old, _ := settings["postgresql"].(map[string]any); old["pg_hba"] == nil { // it was in the hosts' files
		defaults, _ := fresh["postgresql"].(map[string]any)
		patch["postgresql"] = map[string]any{"pg_hba": defaults["pg_hba"]}
	}
	if hba := saved.PostgreSQL.PgHBA; h.Adopted != "" && len(hba) > 0 {
		patch["postgresql"] = map[string]any{"pg_hba": withHostRules(h, hba)}
	}
	config.MergePatch(settings, patch)
	return settings, nil
}

// unsavedSettings returns the settings for restored data whose repository has none.
func unsavedSettings(h *hostfile.Host) map[string]any {
	settings := h.NewSettings()
	if h.Adopted != "" { // the agent has no password for the superuser, and other roles must be admitted
		config.MergePatch(settings, map[string]any{"postgresql": map[string]any{
			"pg_hba": []string{"local all postgres peer", "hostssl all +" + clientsRole + " all md5"},
		}})
	}
	return settings
}

// withHostRules returns hba with the rules for the hosts of an adopted cluster. Without them, the clients of a new
// host's proxy would pass those for trusted addresses.
func withHostRules(h *hostfile.Host, hba []string) []string {
	if h.Adopted == "" {
		return hba
	}
	for _, host := range h.Hosts {
		if rules := hostRules(host, "md5"); !slices.Contains(hba, rules[1]) { // md5 also accepts SCRAM
			hba = append(rules, hba...)
		}
	}
	return hba
}

// backupPatch returns the changes to the saved section pgha.backup.
func backupPatch(h *hostfile.Host, saved config.Backup) map[string]any {
	patch := map[string]any{}
	duplicates := map[string]any{}
	if saved.To != "" && h.Backup != "" { // otherwise the section lists its repositories
		patch["to"] = h.Backup
	}
	for name := range h.BackupOptions { // pgBackRest rejects an option that two files set
		if saved.PgBackRest != nil && saved.PgBackRest.Global[name] != "" {
			duplicates[name] = nil
			patch["pgbackrest"] = map[string]any{"global": duplicates}
		}
	}
	return patch
}
