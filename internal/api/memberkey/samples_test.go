package memberkey

import (
	"testing"

	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[[]key](t, samples.State, fileName)
}
