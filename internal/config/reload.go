package config

import (
	"cmp"
	"reflect"
)

// Values of the struct tag reload. Every member setting has one, on its field or on a section that contains it.
const (
	reloadLive    = "live"    // a reload applies a change
	reloadRestart = "restart" // a change takes effect when the agent restarts
)

// WaitForRestart returns the paths of the settings that differ between the configuration that the agent started with
// and the next one, and that take effect only when the agent restarts.
func WaitForRestart(started, next *Config) []string {
	// Without bin_dir in the file, the directory is detected. A failed detection is not a change.
	wanted := *next
	wanted.PostgreSQL.BinDir = cmp.Or(next.PostgreSQL.BinDir, started.PostgreSQL.BinDir)

	var paths []string
	before := reloadUnits("", addressable(started))
	for i, unit := range reloadUnits("", addressable(&wanted)) {
		if unit.reload != reloadLive && !reflect.DeepEqual(before[i].value.Interface(), unit.value.Interface()) {
			paths = append(paths, unit.path)
		}
	}
	return paths
}

// reloadUnit is a setting, or a section whose settings all have the same reload behavior.
type reloadUnit struct {
	field
	path string
}

// reloadUnits lists the fields of a section in order. It replaces an inner section without a reload tag by its fields.
func reloadUnits(section string, v reflect.Value) []reloadUnit {
	var units []reloadUnit
	named, names := fields(v)
	for _, name := range names {
		f, path := named[name], join(section, name)
		isSection := f.value.Kind() == reflect.Struct && f.value.Type() != reflect.TypeFor[Secret]()
		if isSection && f.reload == "" {
			units = append(units, reloadUnits(path, f.value)...)
		} else {
			units = append(units, reloadUnit{f, path})
		}
	}
	return units
}
