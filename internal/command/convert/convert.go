// Package convert translates the description of a cluster in another deployment into values for pgha's Helm chart.
//
// A translator takes each field that it understands out of the document. Every field that is left is reported, so no
// setting is dropped silently. Notes never contain the value of a field, which could be a secret.
package convert

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/yamldoc"
	"github.com/pgha/pgha/internal/config"
)

// Source is a kind of document.
type Source string

// The supported kinds of documents.
const (
	PGO          Source = "pgo"
	Zalando      Source = "zalando"
	PatroniChart Source = "patroni-chart"
	ControlPlane Source = "control-plane"
)

// Sources returns the names of all sources.
func Sources() []string {
	return []string{string(PGO), string(Zalando), string(PatroniChart), string(ControlPlane)}
}

// Kind classifies a note.
type Kind string

// Kinds of notes, in the order in which they are listed.
const (
	// Action means that the user has to do or check something before installing.
	Action Kind = "action"
	// Changed means that the field was translated, but pgha behaves differently.
	Changed Kind = "changed"
	// Dropped means that the field was not translated.
	Dropped Kind = "dropped"
)

// Note describes a field that was not translated exactly.
type Note struct {
	Kind  Kind   `json:"kind"`
	Field string `json:"field"`
	// Line is the field's line in the input, or zero if the input does not contain the field.
	Line int    `json:"line,omitempty"`
	Text string `json:"text"`
}

// Result is a translated document.
type Result struct {
	Source Source `json:"source"`
	// Release is the name that the Helm release must have, or empty if the document names none.
	Release string         `json:"release,omitempty"`
	Values  map[string]any `json:"values"`
	Notes   []Note         `json:"notes"`

	namespace string
}

// ErrUnknownSource is returned when the kind of a document cannot be detected.
var ErrUnknownSource = errors.New(
	"the file is not a PostgresCluster or a postgresql resource, and its keys do not identify a chart",
)

// converter holds the state of one translation.
type converter struct {
	Result
	values values
	errs   []error
	// visited holds the paths of the mappings and lists into which a translator has looked.
	visited map[string]bool
	// privilegedLogins holds the declared roles that can log in and have the attribute SUPERUSER or REPLICATION.
	privilegedLogins []field
}

// Convert translates YAML or JSON text. If from is empty, the source is detected. The text may contain other Kubernetes
// objects besides the cluster. An error names each invalid field with its line.
func Convert(text []byte, from Source) (*Result, error) {
	c := &converter{values: values{}, visited: map[string]bool{}, Result: Result{Notes: []Note{}}}
	root, err := c.read(text)
	if err != nil {
		return nil, err
	}
	detected := detect(root.value)
	if from != "" && detected != "" && from != detected {
		return nil, fmt.Errorf("the file has the format %s, not %s", detected, from)
	}
	var hints map[string]string
	c.Source = cmp.Or(from, detected)
	switch c.Source {
	case PGO:
		hints = c.pgo(root)
	case Zalando:
		hints = c.zalando(root)
	case PatroniChart:
		hints = c.patroniChart(root)
	case ControlPlane:
		hints = c.controlPlane(root)
	default:
		return nil, ErrUnknownSource
	}
	if len(c.errs) > 0 {
		return nil, errors.Join(c.errs...)
	}
	if c.values["synchronousMode"] == nil {
		c.values.set("synchronousMode", "off") // the default of every source, but not of the chart
	}
	c.reportRest(root, hints)
	c.checkSettings()
	c.checkPoolerLogins()
	order := []Kind{Action, Changed, Dropped}
	slices.SortStableFunc(c.Notes, func(a, b Note) int {
		return cmp.Or(slices.Index(order, a.Kind)-slices.Index(order, b.Kind), a.Line-b.Line)
	})
	c.Values = c.values
	return &c.Result, nil
}

// read returns the document that describes the cluster.
func (c *converter) read(text []byte) (field, error) {
	var all, clusters []field
	documents, err := yamldoc.ParseAll(text)
	if err != nil {
		return field{}, err
	}
	for _, doc := range documents {
		if err := doc.Err(); err != nil {
			return field{}, err
		}
		f := field{c: c, value: yamldoc.Value(doc.Root), node: doc.Root, line: doc.Root.Line}
		if !f.present() {
			continue
		}
		if _, ok := f.value.(map[string]any); !ok {
			return field{}, fmt.Errorf("line %d: expected a mapping", f.line)
		}
		all = append(all, f)
		if detect(f.value) != "" {
			clusters = append(clusters, f)
		}
	}
	switch {
	case len(all) == 1:
		return all[0], nil
	case len(all) == 0:
		return field{c: c, value: map[string]any{}}, nil // a chart's defaults
	case len(clusters) != 1:
		return field{}, fmt.Errorf("the file describes %d clusters; convert one at a time", len(clusters))
	}
	for _, f := range all {
		if f.node != clusters[0].node {
			c.Notes = append(c.Notes, Note{
				Dropped, "(other object)", f.line, "only the cluster is converted; apply this object yourself",
			})
		}
	}
	return clusters[0], nil
}

// detect returns the source of a document, or "" if it is unknown or ambiguous.
func detect(value any) Source {
	document, _ := value.(map[string]any)
	has := func(keys ...string) bool {
		return slices.ContainsFunc(keys, func(key string) bool { _, ok := document[key]; return ok })
	}
	patroni := has("replicaCount", "persistentVolume", "walE", "zookeeper", "kubernetes")
	controlPlane := has("volumeset", "internal_access", "multiZone", "postgres")
	switch kind, _ := document["kind"].(string); {
	case kind == "PostgresCluster":
		return PGO
	case kind == "postgresql":
		return Zalando
	case has("kind") || patroni == controlPlane:
		return ""
	case patroni:
		return PatroniChart
	default:
		return ControlPlane
	}
}

// checkSettings reports the translated cluster settings that the agents would reject or ignore.
func (c *converter) checkSettings() {
	settings := values{"postgresql": map[string]any{"parameters": c.values["parameters"]}}
	if given, ok := c.values["settings"].(map[string]any); ok {
		config.MergePatch(settings, given)
	}
	settings.set("pgha.backup", c.values["backup"])
	text, err := json.Marshal(settings)
	if err == nil {
		_, warnings, invalid := config.ParseDynamic(text)
		for _, w := range warnings {
			c.Notes = append(c.Notes, Note{Kind: Action, Field: "(converted values)", Text: w.Error()})
		}
		err = invalid
	}
	if err != nil {
		c.Notes = append(c.Notes, Note{
			Kind:  Action,
			Field: "(converted values)",
			Text:  strings.ReplaceAll(err.Error(), "\n", "; "),
		})
	}
}

// values is a tree of chart values.
type values map[string]any

// set sets the value at a dotted path, unless the value is empty.
func (v values) set(path string, value any) {
	if nested, ok := value.(values); ok {
		value = map[string]any(nested)
	}
	if isEmpty(value) {
		return
	}
	key, rest, nested := strings.Cut(path, ".")
	if !nested {
		v[key] = value
		return
	}
	below, ok := v[key].(map[string]any)
	if !ok {
		below = map[string]any{}
		v[key] = below
	}
	values(below).set(rest, value)
}

// add appends an item to the list under key.
func (v values) add(key string, item any) {
	if nested, ok := item.(values); ok {
		item = map[string]any(nested)
	}
	list, _ := v[key].([]any)
	v[key] = append(list, item)
}

func isEmpty(value any) bool {
	switch v := value.(type) {
	case map[string]any:
		return len(v) == 0
	case []any:
		return len(v) == 0
	default:
		return value == nil || value == ""
	}
}

// namespaceField is the field of a source resource that a PghaCluster can keep, unlike Helm values.
const namespaceField = "metadata.namespace"

// Resource returns the values as a PghaCluster for pgha-operator, in the namespace of the source. It is named "pg" if
// the source has no name.
func (r *Result) Resource() map[string]any {
	metadata := map[string]any{"name": cmp.Or(r.Release, "pg")}
	if r.namespace != "" {
		metadata["namespace"] = r.namespace
	}
	return map[string]any{
		"apiVersion": "pgha.github.io/v1alpha1",
		"kind":       "PghaCluster",
		"metadata":   metadata,
		"spec":       r.Values,
	}
}

// ResourceNotes returns the notes that apply to Resource.
func (r *Result) ResourceNotes() []Note {
	return slices.DeleteFunc(slices.Clone(r.Notes), func(n Note) bool { return n.Field == namespaceField })
}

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
