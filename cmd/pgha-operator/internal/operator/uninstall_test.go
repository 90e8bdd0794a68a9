package operator

import (
	"maps"
	"testing"
)

// This test must run last, because it removes the CustomResourceDefinition.
func TestUninstall_KeepsTheClusters(t *testing.T) {
	f := newFixture(t)
	f.create("{deletionPolicy: Delete}")
	before := f.versions()
	definition := newObject("apiextensions.k8s.io/v1", "CustomResourceDefinition")
	definition.SetName("pghaclusters.pgha.github.io")
	f.must(f.api.Delete(t.Context(), definition))
	f.delete()
	if s := f.reconcile(); s.Name != "" {
		t.Errorf("the resource still exists: %+v", s)
	}
	if after := f.versions(); !maps.Equal(before, after) || len(f.members().OwnerReferences) > 0 {
		t.Errorf("objects were changed, or would be collected:\n%v\n%v", before, after)
	}
}
