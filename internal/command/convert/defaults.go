package convert

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// A source also configures PostgreSQL in ways that its document does not show. This file adds those defaults to the
// values, or reports them. It must run after the document's own parameters, resources and databases are translated.

const (
	preloadLibraries = "shared_preload_libraries"
	statStatements   = "pg_stat_statements"
	defaultsField    = "(defaults of the source)"
)

// spiloDefaults adds the defaults of Spilo, the image of Zalando's operator and of the Patroni chart.
func (c *converter) spiloDefaults() {
	defaults := map[string]any{
		preloadLibraries: statStatements, "pg_stat_statements.track_utility": "off", "track_functions": "all",
		"autovacuum_max_workers": 5, "autovacuum_vacuum_scale_factor": 0.05, "autovacuum_analyze_scale_factor": 0.02,
		"log_lock_waits": "on", "log_min_duration_statement": 500, "log_temp_files": 0,
	}
	limits, _ := section(c.values, "resources")["limits"].(map[string]any)
	limit, _ := limits["memory"].(string)
	if memory := mebibytes(limit); memory > 0 {
		defaults["shared_buffers"] = fmt.Sprintf("%dMB", max(1, memory/5))
		defaults["max_connections"] = min(max(100, memory/30), 1000)
	} else {
		c.noteDefaults(Action, "Spilo derives shared_buffers and max_connections from the available memory; "+
			"add their current values to parameters")
	}
	c.addDefaults(defaults)
	c.addLocale()
	c.addExtension(statStatements)
	c.noteDefaults(Dropped,
		"Spilo also preloads bg_mon, pgextwlist, pg_auth_mon, set_user, pg_cron, pg_stat_kcache and "+
			"timescaledb, and logs connections and DDL; add what you use to the image and to parameters")
}

// pgoDefaults adds the defaults of PGO, which preloads its libraries in addition to those of the document.
func (c *converter) pgoDefaults() {
	defaults := map[string]any{"wal_level": "logical", "jit": "off"}
	if c.values["backup"] != nil {
		defaults["archive_timeout"] = "60s"
	}
	libraries := "pgaudit"
	if c.values["monitoring"] != nil {
		libraries += " and pgnodemx"
		defaults[preloadLibraries] = statStatements
		parameters := section(c.values, "parameters")
		if given, ok := parameters[preloadLibraries].(string); ok && !strings.Contains(given, statStatements) {
			parameters[preloadLibraries] = strings.TrimSuffix(statStatements+","+given, ",")
		}
		c.addExtension(statStatements)
	}
	c.addDefaults(defaults)
	c.addLocale()
	c.noteDefaults(Dropped, "PGO also preloads "+libraries+"; add what you use to the image and to parameters")
}

// addDefaults sets the parameters that the document does not set.
func (c *converter) addDefaults(defaults map[string]any) {
	given := section(c.values, "parameters")
	maps.DeleteFunc(defaults, func(name string, _ any) bool { return given[name] != nil })
	if len(defaults) > 0 {
		c.noteDefaults(Changed, "the source sets these parameters implicitly, so the values set them too: "+
			strings.Join(slices.Sorted(maps.Keys(defaults)), ", "))
	}
	maps.Copy(defaults, given)
	c.values.set("parameters", defaults)
}

// addLocale keeps the sort order of Spilo's and Crunchy's images, unless the document chooses a locale. The chart would
// sort by code point.
func (c *converter) addLocale() {
	const locale = "en_US.UTF-8"
	options, _ := c.values["initdb"].([]any)
	if slices.ContainsFunc(options, func(option any) bool {
		pair, _ := option.(map[string]any)
		return option == "no-locale" || pair["locale"] != nil
	}) {
		return
	}
	if len(options) == 0 { // the list replaces that of the chart
		options = []any{map[string]any{"encoding": "UTF8"}, "data-checksums"}
	}
	c.values["initdb"] = append(options, map[string]any{"locale": locale})
	c.noteDefaults(Changed, "initdb has the source's default locale "+locale+", so that text keeps its order")
}

// addExtension creates an extension in each declared database, if its library is preloaded.
func (c *converter) addExtension(name string) {
	if given, ok := section(c.values, "parameters")[preloadLibraries].(string); ok && !strings.Contains(given, name) {
		return
	}
	databases, _ := c.values["databases"].([]any)
	for _, item := range databases {
		database, _ := item.(map[string]any)
		values(database).add("extensions", name)
	}
}

func (c *converter) noteDefaults(kind Kind, text string) {
	c.Notes = append(c.Notes, Note{Kind: kind, Field: defaultsField, Text: text})
}

// section returns the mapping under key, or nil.
func section(v values, key string) map[string]any {
	mapping, _ := v[key].(map[string]any)
	return mapping
}

// mebibytes converts a Kubernetes quantity of memory. It returns zero if there is none.
func mebibytes(quantity string) int {
	number := strings.TrimRight(quantity, "kKMGTi")
	factor := map[string]float64{
		"": 1, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40,
	}[quantity[len(number):]]
	n, _ := strconv.ParseFloat(number, 64) // zero if it is invalid
	return int(n * factor / (1 << 20))
}
