//go:build integration

// Package clients tests the proxy and the poolers.
package clients

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
