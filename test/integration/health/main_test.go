//go:build integration

// Package health tests hung, stalled, slow and overloaded servers.
package health

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
