// Package profile defines the default cluster: its settings, its roles, and the passwords that derive from its secret.
//
// Hosts, the container image and the Helm chart all take these from here. `pgha-agent init` and the agent call the
// package, and `go generate ./deploy` writes its values into the image's pgha.yml and the chart's defaults.yaml.
// docs/development/settings.md describes how to add a default.
//
// The package performs no I/O.
package profile
