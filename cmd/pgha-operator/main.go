// Command pgha-operator manages pgha clusters on Kubernetes. It is a separate module, so that Helm and
// controller-runtime do not become dependencies of the agent.
package main

import (
	"fmt"
	"os"

	"github.com/pgha/pgha/cmd/pgha-operator/internal/operator"
)

func main() {
	if err := operator.Execute(); err != nil {
		fmt.Fprintln(os.Stderr, "pgha-operator: error:", err)
		os.Exit(1)
	}
}
