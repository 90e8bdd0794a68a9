//go:build integration && backups

// Package histories tests restores after random histories.
package histories

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
