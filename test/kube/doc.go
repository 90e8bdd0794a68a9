// Package kube tests the Helm charts in deploy/helm. It is a separate module, so that the Kubernetes API types that
// the tests use do not become dependencies of pgha.
//
// Tests without a build tag render the chart with the helm program (`make chart`). Tests with the tag "kube" install it
// on the cluster that tools/kube.sh starts (`make kube`, `make kube-main` and `make bench NAME=kube`).
package kube
