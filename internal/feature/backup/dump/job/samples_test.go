package job

import (
	"testing"

	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) { samples.Key(t, writerKey) }
