//go:build integration

// Package fencing tests that a former leader or a second member with the same identity cannot write.
package fencing

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
