//go:build integration && cdc

// Package cdc tests change data capture with real consumers.
package cdc

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
