package postgres

import (
	"testing"

	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.JSON[storedFreeze](t, samples.State, freezeFile)
	samples.JSON[map[string]string](t, samples.State, startedFile)
	samples.JSON[[]string](t, samples.State, tablespacesFile)
}
