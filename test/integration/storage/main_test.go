//go:build integration

// Package storage tests damaged, lost and full data, and the ways to rebuild it.
package storage

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
