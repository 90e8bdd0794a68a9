package pki_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/pki"
)

// The Helm chart's members present this file to each other's PostgreSQL.
func TestWriteFiles_UsableAsClientCertificate(t *testing.T) {
	identity, err := pki.Load(pki.Options{Secret: pki.NewSecret()})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := identity.WriteFiles(dir); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, pki.MemberFileName)
	if _, err := pgconn.ParseConfig(fmt.Sprintf("host=a sslmode=require sslcert=%s sslkey=%s", file, file)); err != nil {
		t.Error(err)
	}
}
