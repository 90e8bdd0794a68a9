package backup

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestCollector_LastFullIgnoresOtherBackupTypes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]any{"full": "30 * * * *", "incremental": "*/10 * * * *"})
		w.start("a")
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(w.start("b").Collector())
		w.after(45*time.Minute, "full a 00:00", "incr a 00:10", "incr a 00:20", "full a 00:30", "incr a 00:40")

		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		got := "no metric"
		for _, f := range families {
			if f.GetName() == "pgha_backup_last_full_timestamp_seconds" {
				m := f.GetMetric()[0]
				got = m.GetLabel()[0].GetValue() + time.Unix(int64(m.GetGauge().GetValue()), 0).UTC().Format(" 15:04")
			}
		}
		if want := "repo1 00:31"; got != want {
			t.Errorf("the standby reports %q, want %q", got, want)
		}
	})
}
