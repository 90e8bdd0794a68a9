//go:build kube

package kube_test

import "testing"

// nightly leaves a test out of the release check, which runs go test -short. The other tests may need only the images of
// make kube-setup.
func nightly(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("a nightly test")
	}
}
