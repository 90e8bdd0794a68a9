// Command pgha-dump makes, lists and reads logical dumps. It is a separate module, so that the cloud SDKs are neither
// linked into the agent nor compiled by `make test`. Everything except the drivers is in
// internal/feature/backup/dump/worker.
package main

import (
	"os"

	"github.com/pgha/pgha/internal/feature/backup/dump/worker"
)

func main() {
	// The driver for Google Cloud prints warnings to os.Stdout, where they would corrupt the output of cat.
	stdout := os.Stdout
	os.Stdout = os.Stderr
	os.Exit(worker.Main(os.Args[1:], stdout, os.Stderr, openBucket))
}
