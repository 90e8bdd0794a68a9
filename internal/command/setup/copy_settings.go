package setup

import (
	"encoding/json"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// sourceParameters are the parameters that refer to the archive, the standbys or the slots of the source.
var sourceParameters = []string{
	"archive_mode", "archive_command", "archive_library", "archive_cleanup_command", "restore_command",
	"recovery_end_command", "synchronous_standby_names", "synchronized_standby_slots",
}

// keptSettings returns the saved settings that a copy takes. It lists what is kept, because any other key, including a
// future one, may be a command, a location or an address of the source.
func (s copySource) keptSettings() (kept config.Dynamic) {
	from := s.saved.PostgreSQL
	kept.Tune = s.saved.Tune
	kept.PostgreSQL.PgHBA = from.PgHBA
	kept.PostgreSQL.PgIdent = from.PgIdent
	kept.PostgreSQL.Parameters = maps.Clone(from.Parameters)
	maps.DeleteFunc(kept.PostgreSQL.Parameters, func(name, _ string) bool {
		return slices.Contains(sourceParameters, strings.ToLower(name))
	})
	return kept
}

// setBootstrap sets the bootstrap section of the first host.
func (s copySource) setBootstrap(h *hostfile.Host, o Options) (err error) {
	backup := s.host.BackupSection()
	if len(s.host.BackupOptions) > 0 {
		config.MergePatch(backup, map[string]any{
			"pgbackrest": map[string]any{"include": filepath.Dir(h.SourceOptionsFile())},
		})
	}
	h.DataSource = &hostfile.DataSource{
		Backup: backup, Cluster: s.point.Cluster, ToTime: o.ToTime, Timeline: o.Timeline, Detach: true,
	}
	h.Settings, err = json.Marshal(s.settings(h))
	return err
}

// settings returns those of a new cluster, with keptSettings.
func (s copySource) settings(h *hostfile.Host) map[string]any {
	settings := unsavedSettings(h)
	// The restored files may turn both on, and the source's jobs and archive_command may reach other systems.
	detached := map[string]any{"archive_mode": "off", "cron.launch_active_jobs": "off"}
	if s.point.Saved == nil {
		config.MergePatch(settings, map[string]any{"postgresql": map[string]any{"parameters": detached}})
		return settings
	}
	kept := s.keptSettings()
	parameters := map[string]any{}
	for name, value := range kept.PostgreSQL.Parameters {
		parameters[name] = value
	}
	maps.Copy(parameters, detached)
	section, _ := settings["postgresql"].(map[string]any)
	section["parameters"] = parameters
	if hba := kept.PostgreSQL.PgHBA; len(hba) > 0 {
		section["pg_hba"] = withHostRules(h, hba)
	}
	if ident := kept.PostgreSQL.PgIdent; len(ident) > 0 {
		section["pg_ident"] = ident
	}
	config.MergePatch(settings, map[string]any{"pgha": map[string]any{"tune": kept.Tune}})
	return settings
}
