//go:build integration && upgrades

// Package majorupgrade tests major upgrades of PostgreSQL.
package majorupgrade

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
