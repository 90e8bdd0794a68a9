//go:build integration

package core

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestBootstrap_ThreeEmptyNodes(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{PostgresBin: pgtest.Installed(t)})
	s.CheckSystemID()
	out, err := s.Pghactl("list", "-o", "json")
	s.Must(err)
	t.Log(out)
}
