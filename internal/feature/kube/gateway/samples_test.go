package gateway

import (
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[map[string]copyRecord](t, samples.Kubernetes, copiesAnnotation)
	samples.JSON[[]kubeclient.VolumePolicy](t, samples.Kubernetes, kubeclient.VolumesAnnotation)
	samples.JSON[report.Status](t, samples.Kubernetes, report.StatusAnnotation)
	samples.JSON[[]report.Request](t, samples.Kubernetes, report.RequestsAnnotation)
}

// A copy is restored only if it matches the hash on the claim, so the hash must not change either.
func TestSamples_SecretCopiesMatchTheirHashes(t *testing.T) {
	hashes := map[string]bool{}
	samples.Kubernetes.Each(t, copiesAnnotation, func(t *testing.T, s samples.Sample) {
		for _, r := range samples.Decode[map[string]copyRecord](t, s.Data) {
			hashes[r.Hash] = true
		}
	})
	samples.Kubernetes.Each(t, "secret-copies", func(t *testing.T, s samples.Sample) {
		copies, err := readCopies(filepath.Join(s.Dir(t), s.Name), maxCopySize)
		if err != nil {
			t.Fatal(err)
		}
		samples.CheckWhole(t, s.Data, copies)
		for name, c := range copies {
			if !hashes[c.hash()] {
				t.Errorf("no claim has the hash %s of %s", c.hash(), name)
			}
		}
	})
}
