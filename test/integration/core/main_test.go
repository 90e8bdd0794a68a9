//go:build integration

// Package core tests the main faults, on every consensus store. make test runs it.
package core

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
