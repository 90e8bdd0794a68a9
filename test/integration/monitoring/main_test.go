//go:build integration && (monitoring || notifications)

// Package monitoring tests alerts and notifications with real servers.
package monitoring

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
