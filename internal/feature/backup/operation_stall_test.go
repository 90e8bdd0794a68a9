package backup

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature"
)

func TestStallWatch_WaitsWhileAnythingAdvances(t *testing.T) {
	type observation struct {
		copied  int
		oldest  string
		waiting time.Duration
	}
	for name, c := range map[string]struct {
		at   func(second int) observation
		want time.Duration // of the failure, or zero
	}{
		"the archiver works off a backlog":  {func(s int) observation { return observation{0, fmt.Sprint(s / 50), time.Hour} }, 0},
		"archiving fails during the copy":   {func(s int) observation { return observation{s / 50, "1", time.Hour} }, 0},
		"archiving fails after the copy":    {func(s int) observation { return observation{min(s, 100), "1", time.Hour} }, 161 * time.Second},
		"the archiver keeps up with a hang": {func(s int) observation { return observation{0, fmt.Sprint(s), 0} }, copyStallTimeout + time.Second},
	} {
		var w stallWatch
		var got time.Duration
		for s := 0; s < 10_000 && got == 0; s++ {
			if o := c.at(s); w.observe(time.Unix(1e9+int64(s), 0), feature.Progress{Done: int64(o.copied)}, o.oldest, o.waiting) != nil {
				got = time.Duration(s) * time.Second
			}
		}
		if got != c.want {
			t.Errorf("%s: failed after %s, want %s", name, got, c.want)
		}
	}
}
