package majorupgrade

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/majorupgrade/reuse"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[record](t, samples.State, recordFile)
	samples.JSON[programs](t, samples.State, programsFile)
	samples.JSON[verification](t, samples.State, verificationFile)
	samples.JSON[[]reuse.File](t, samples.State, reusedFilesFile)
	samples.Operations[Params, checkpoint, Result](t, Kind, "blocking") // it has become the severity
	samples.Store.Each(t, dcs.PrefixOperation, func(t *testing.T, s samples.Sample) {
		var r struct{ Result Result }
		if bytes.Contains(s.Data, []byte(`"blocking":true`)) && (json.Unmarshal(s.Data, &r) != nil || !r.Result.Blocked()) {
			t.Errorf("the upgrade is no longer blocked: %+v", r.Result)
		}
	})
}
