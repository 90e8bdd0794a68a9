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
	"slices"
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
