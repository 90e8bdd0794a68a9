package agent

import (
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.State.Each(t, scheduleFile, func(t *testing.T, s samples.Sample) {
		samples.CheckWhole(t, s.Data, loadSchedule(s.Dir(t), zap.NewNop()))
	})
}
