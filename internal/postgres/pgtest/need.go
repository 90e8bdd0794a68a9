package pgtest

import (
	"flag"
	"os"
	"testing"
)

// NeedSystem marks a unit test that needs root or another program than Go. make test-go passes -short, and so leaves it
// out. Everywhere else, a missing program fails the test.
func NeedSystem(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("needs root or another program than Go")
	}
}

// PackageNeedsSystem is NeedSystem for all tests of a package. TestMain calls it.
func PackageNeedsSystem() {
	flag.Parse()
	if testing.Short() {
		os.Exit(0)
	}
}
