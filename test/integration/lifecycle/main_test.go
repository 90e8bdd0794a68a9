//go:build integration

// Package lifecycle tests the creation, adoption, restart, update and shutdown of a cluster.
package lifecycle

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
