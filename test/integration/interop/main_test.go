//go:build integration && interop

// Package interop tests pgha beside Patroni, Barman and a hand-written pgBackRest setup.
package interop

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
