//go:build integration

// Package etcd tests the embedded etcd, and the loss of its members.
package etcd

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
