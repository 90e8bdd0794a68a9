//go:build integration

// Package settings tests settings, declarations and the agent's environment.
package settings

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
