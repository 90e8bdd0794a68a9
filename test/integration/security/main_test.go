//go:build integration

// Package security tests accounts, TLS and secrets.
package security

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
