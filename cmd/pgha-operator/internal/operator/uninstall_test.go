package operator

import (
	"maps"
	"testing"
	"time"
)

// This test must run last, because it removes the CustomResourceDefinition.
func TestUninstall_KeepsTheClusters(t *testing.T) {
	f := newFixture(t)
	f.create("{deletionPolicy: Delete}")
	before := f.versions()
	definition := newObject("apiextensions.k8s.io/v1", "CustomResourceDefinition")
	definition.SetName("pghaclusters.pgha.github.io")
	f.must(f.api.Delete(t.Context(), definition))
	f.operator.now = time.Now
	f.delete()
	f.waitFor("the end of the resource", func() bool { return f.reconcile().Name == "" })
	if after := f.versions(); !maps.Equal(before, after) {
		t.Errorf("objects were changed:\n%v\n%v", before, after)
	}
	// The garbage collector deletes an object only when all its owners are gone.
	if owners := f.members().OwnerReferences; len(owners) != 2 || owners[0].Kind != kind || owners[1].Kind != "Namespace" {
		t.Errorf("the StatefulSet has the owners %v", owners)
	}
}
