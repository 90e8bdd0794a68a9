//go:build integration

// Package backup tests backups, dumps and restores.
package backup

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
