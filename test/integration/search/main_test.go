//go:build integration

// Package search tests by random search and by repetition, which take minutes.
package search

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
