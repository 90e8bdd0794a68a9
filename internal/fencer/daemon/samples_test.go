package daemon

import (
	"testing"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[fencer.Response](t, samples.Fencer, "response")
	samples.Fencer.Each(t, "request", func(t *testing.T, s samples.Sample) {
		request, err := fencer.DecodeRequest(s.Data)
		must(t, err)
		samples.CheckWhole(t, s.Data, request)
	})
	samples.State.Each(t, sys.StateName, func(t *testing.T, s samples.Sample) {
		state, err := decodeState(s.Data)
		must(t, err)
		samples.CheckWhole(t, s.Data, state)
	})
}
