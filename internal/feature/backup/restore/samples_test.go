package restore

import (
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[record](t, samples.State, recordFile)
	samples.JSON[usedIDs](t, samples.State, declaredFile)
	samples.Store.Each(t, keyDeclared, func(t *testing.T, s samples.Sample) {
		samples.CheckWhole(t, s.Data, storedIDs(s.Snapshot()))
	})
	samples.Store.Each(t, dcs.KeyRestore, func(t *testing.T, s samples.Sample) {
		r := dcs.DecodeRestore(s.KV())
		if r.Plan == "" {
			return // the restore has ended
		}
		plan, err := backupclient.RestorePlanOf(r)
		if err != nil {
			t.Fatal(err)
		}
		samples.CheckWhole(t, []byte(r.Plan), plan)
	})
}
