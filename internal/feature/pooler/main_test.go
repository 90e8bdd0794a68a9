package pooler

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestMain(m *testing.M) {
	pgtest.PackageNeedsSystem() // PgBouncer
	m.Run()
}
