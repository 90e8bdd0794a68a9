package postgres

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/tuning"
)

// tune computes the defaults of ConfigSpec.Tune, and adds tuning.Library to the user's libraries.
func (w *configWriter) tune() error {
	if !w.spec.Tune {
		return nil
	}
	cf := w.config
	// While the server runs, only the growth of the volumes counts, so that a role change alters only what it has to.
	if cf.host == nil || cf.Data.RequireStopped() == nil {
		cf.host = &tuning.Host{Memory: tuning.Memory()}
	}
	size, _, _ := datadir.VolumeSpace(cf.Data.Path("pg_wal")) // zero is unknown
	cf.host.WALVolume = max(cf.host.WALVolume, size)
	size, _, _ = datadir.VolumeSpace(cf.Data.Path())
	cf.host.DataVolume = max(cf.host.DataVolume, size)
	user := lowerKeys(w.spec.Parameters)
	connections, _ := strconv.Atoi(user["max_connections"]) // the agent always sets it
	w.tuned = cf.host.Defaults(connections)
	// The primary would keep its dead rows for the whole delay, or for the sake of another cluster.
	if delay := w.spec.RecoveryConf["recovery_min_apply_delay"]; delay != "" && delay != "0" || w.spec.Remote {
		delete(w.tuned, "hot_standby_feedback")
	}
	if !cf.hasLibrary(tuning.Library) {
		return nil
	}
	w.tuned[preloadSetting] = tuning.Library
	if list := user[preloadSetting]; strings.TrimSpace(list) != "" && !strings.Contains(list, tuning.Library) {
		user[preloadSetting] = list + "," + tuning.Library // some libraries must be the first
		w.spec.Parameters = user
	}
	return nil
}

// hasLibrary reports whether the installation has a library. The server's packages do not always include pg_config, so
// it checks the usual locations.
func (in *instance) hasLibrary(name string) bool {
	program, _ := exec.LookPath(in.bin("postgres"))
	program, err := filepath.EvalSymlinks(program)
	return err == nil && slices.ContainsFunc([]string{"lib", "lib/postgresql", "lib64/pgsql"}, func(dir string) bool {
		_, err := os.Stat(filepath.Join(filepath.Dir(program), "..", dir, name+".so"))
		return err == nil
	})
}

// tunedLines returns the tuned defaults that settings lacks. The lines before go in front of the include of the
// original file, which overrides them. The lines after replace the values that initdb has written into that file.
func (w *configWriter) tunedLines(settings map[string]string) (before, after []conf.Setting) {
	defaults := maps.Clone(w.tuned)
	maps.DeleteFunc(defaults, func(name, _ string) bool {
		_, given := settings[name]
		return given
	})
	if len(defaults) == 0 || w.spec.CustomConf != "" {
		return conf.Sorted(defaults), nil
	}
	text, _ := os.ReadFile(w.baseFile()) // a missing or invalid file sets nothing
	lines, _ := conf.ParseFile(string(text))
	original := conf.SettingsMap(lines)
	includesMore := slices.ContainsFunc(lines, func(s conf.Setting) bool { return conf.IsInclude(s.Name) })
	fromInitDB := map[string]string{"shared_buffers": "128MB", "max_wal_size": "1GB"}
	for _, line := range conf.Sorted(defaults) {
		if stock, written := fromInitDB[line.Name]; written && original[line.Name] == stock && !includesMore {
			after = append(after, line)
		} else {
			before = append(before, line)
		}
	}
	return before, after
}

// appliedTuning returns the tuned defaults that the user's parameters do not replace.
func (w *configWriter) appliedTuning() map[string]string {
	applied := maps.Clone(w.tuned)
	maps.DeleteFunc(applied, func(name, _ string) bool { return w.userSetting(name) })
	return applied
}
