//go:build integration

// Package replication tests slots, cascades and standby clusters.
package replication

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
