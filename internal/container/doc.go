// Package container turns the variables of the container image and a configuration file into the environment of the
// agent. docs/reference/container-image.md describes the variables.
//
// Resolve is the only place with these rules. The image's entrypoint, its pghactl, the operator and the chart's hook
// all call it. The package reads the machine only through Host, and writes nothing.
package container
