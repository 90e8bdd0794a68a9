// Package helm embeds the Helm charts. Their tests are in test/kube.
package helm

import "embed"

// Files holds what pgha-operator needs: the chart pgha, and the list of the operator's rights.
//
//go:embed pgha/Chart.yaml pgha/values.* pgha/defaults.yaml pgha/parameters.yaml
//go:embed pgha/haproxy.cfg pgha/pgha.lua pgha/monitoring all:pgha/templates
//go:embed pgha-operator/rights.yaml
var Files embed.FS
