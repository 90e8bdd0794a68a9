//go:build integration

// Package diagnosis tests what pghactl reports, and the results of its commands.
package diagnosis

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
