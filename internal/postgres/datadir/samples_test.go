package datadir

import (
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/wal"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	open := func(t *testing.T, s samples.Sample) *Dir {
		dir := s.Dir(t)
		return New(dir, dir, nil, zap.NewNop())
	}
	samples.JSON[idRecord](t, samples.State, dataIDFile)
	samples.JSON[manifest](t, samples.State, manifestFile)
	samples.State.Each(t, damageFile, func(t *testing.T, s samples.Sample) {
		samples.CheckWhole(t, s.Data, open(t, s).Damage())
	})
	samples.State.Each(t, markerFile, func(t *testing.T, s samples.Sample) {
		marker, err := open(t, s).Unfinished()
		if err != nil {
			t.Fatal(err)
		}
		samples.CheckWhole(t, s.Data, marker)
	})
	samples.State.Each(t, OriginFile, func(t *testing.T, s samples.Sample) {
		if got := open(t, s).Origin(); got != string(s.Data) {
			t.Errorf("got %q, want %q", got, s.Data)
		}
	})
	samples.State.Each(t, IDFile, func(t *testing.T, s samples.Sample) {
		d := open(t, s)
		// The ID is valid only for the very file that was written, so the record needs the identity of this copy.
		birth, disk, err := d.statIDFile()
		if err == nil {
			err = d.SaveJSON(dataIDFile, idRecord{ID: string(s.Data), Marker: birth, Disk: disk})
		}
		if id, reason := d.loadID(wal.ControlData{}); err != nil || reason != "" || id.ID != string(s.Data) {
			t.Errorf("got ID %q, reason %q, error %v", id.ID, reason, err)
		}
	})
}
