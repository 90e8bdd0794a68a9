package backup

import (
	"encoding/base64"
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.Key(t, stateKey, "settings") // a checksum, which the location of each repository has replaced
	samples.Key(t, MarkersKey)
	samples.Backup.Each(t, "pgha-settings", func(t *testing.T, s samples.Sample) {
		saved, err := SavedIn(repo.Catalog{Backups: []backupapi.Backup{{Note: string(s.Data)}}})
		stored, decodeErr := base64.StdEncoding.DecodeString(string(s.Data))
		if err := errors.Join(err, decodeErr); err != nil {
			t.Fatal(err)
		}
		samples.CheckWhole(t, stored, saved)
	})
}
