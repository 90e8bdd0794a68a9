package operator

import (
	"maps"
	"testing"

	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"
)

// These checks of the chart read the installed objects, so they need an API server.

func (f *fixture) edit(description, patch string) {
	f.t.Helper()
	text, err := yaml.YAMLToJSON([]byte(patch))
	f.must(err)
	f.must(f.api.Patch(f.t.Context(), f.applied(description), client.RawPatch(types.MergePatchType, text)))
}

func TestUpgrade_FromFirstChartNeedsTheValuesWhoseDefaultsChanged(t *testing.T) {
	f := newFixture(t)
	f.wantStalled(f.create("{scope: old}"), "")
	f.edit("ConfigMap pg-pgha", "data: {store: etcd}") // as chart 0.1.0-rc.2 wrote it
	before := f.versions()
	f.wantStalled(f.patch("spec: {scope: null, shutdown: true}"), "set it to old")
	pod := f.object(`{apiVersion: v1, kind: Pod, metadata: {name: pg-pgha-1},
  spec: {containers: [{name: postgres, image: a, livenessProbe: {exec: {command: [a]}}}]}}`)
	f.must(f.api.Create(t.Context(), pod))
	for _, step := range [][2]string{
		{"{scope: old, shutdown: null}", "spec.synchronousMode="},
		{"{synchronousMode: 'off'}", "spec.strict="},
		{"{strict: false}", "spec.settings.pgha.tune="},
		{"{settings: {pgha: {tune: true}}}", "spec.parameters.max_connections="},
		{"{parameters: {max_connections: 500}}", "spec.parameters.wal_level="},
		{"{parameters: {wal_level: replica}}", "spec.livenessProbe.enabled="},
	} {
		f.wantStalled(f.patch("spec: "+step[0]), step[1])
	}
	if after := f.versions(); !maps.Equal(before, after) {
		t.Errorf("objects were changed:\n%v\n%v", before, after)
	}
	f.must(f.api.Delete(t.Context(), pod))
	f.wantStalled(f.patch("spec: {parameters: null, settings: {pgha: {tune: false}}}"), "")
	f.wantStalled(f.patch("spec: {synchronousMode: null, strict: null, settings: null}"), "")
}

func TestUpgrade_NewerFormatIsRefused(t *testing.T) {
	f := newFixture(t)
	f.create("{}")
	f.edit("StatefulSet pg-pgha", "metadata: {annotations: {pgha/format: '99'}}")
	f.wantStalled(f.patch("spec: {replicas: 4}"), "StatefulSet pg-pgha has format 99")
}
