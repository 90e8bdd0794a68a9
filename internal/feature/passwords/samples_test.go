package passwords

import (
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.Key(t, versionsKey)
	for _, name := range []string{vaultFile, pendingPrefix} {
		samples.State.Each(t, name, func(t *testing.T, s samples.Sample) {
			entries, err := readEntries(filepath.Join(s.Dir(t), s.Name))
			if err != nil {
				t.Fatal(err)
			}
			samples.CheckWhole(t, s.Data, entries)
		})
	}
}
