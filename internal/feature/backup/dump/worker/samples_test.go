package worker

import (
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.Backup.Each(t, manifestKey, func(t *testing.T, s samples.Sample) {
		m := samples.Decode[manifest](t, s.Data)
		const suffix = "-0000000a"
		open := func(text string) entry {
			e := entry{Summary: dumpapi.Summary{Name: "20260101T000000Z" + suffix}, objects: map[string]int64{}}
			for _, f := range m.Files {
				e.objects[f.Key] = f.Bytes
			}
			e.applyManifest([]byte(text))
			return e
		}
		old := open(string(s.Data))
		if old.Status != dumpapi.Complete || old.Scope != m.Scope {
			t.Errorf("got %+v", old.Summary)
		}

		newer := open(`{"files": "of another type", "format": 99}`)
		if err := newer.copy(t.Context(), nil, nil, ""); newer.Status != dumpapi.Unsupported ||
			!errors.As(err, new(*storedformat.Error)) {
			t.Errorf("a newer format has the status %s, and reading it returned %v", newer.Status, err)
		}
		old.Name = "20260102T000000Z" + suffix
		owns := func(string) bool { return true }
		if removed, err := expired([]entry{newer, old}, old.Name, 1, owns); err != nil || len(removed) > 0 {
			t.Errorf("a newer format expired: %v, %v", removed, err)
		}
	})
}
