package convert

import (
	"cmp"
	"slices"
)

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
