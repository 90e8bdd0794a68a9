//go:build integration

// Package failover tests who leads after a fault or a command, and which commits survive.
package failover

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
