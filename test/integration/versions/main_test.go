//go:build integration && interop

// Package versions tests each supported version of PostgreSQL.
package versions

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
