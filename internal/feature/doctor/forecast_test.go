package doctor

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres"
)

func TestCheckLossless_NeedsEvidence(t *testing.T) {
	t.Parallel()
	subscribed := &Postgres{AsyncSubscriptions: []postgres.Subscription{{Name: "s"}}}
	for name, tc := range map[string]struct {
		facts             Facts
		lossless, unknown bool
	}{
		"checked":           {Facts{Postgres: &Postgres{}}, true, false},
		"the check failed":  {Facts{}, false, true},
		"no module":         {Facts{Postgres: &Postgres{}, ModuleNotLoaded: true}, false, true},
		"a lowered setting": {Facts{Postgres: &Postgres{LowersCommit: true}}, false, true},
		"a subscription":    {Facts{Postgres: subscribed}, false, false},
	} {
		f := Failure{Lossless: true}
		if f.checkLossless(&tc.facts); f.Lossless != tc.lossless || f.LossUnknown != tc.unknown {
			t.Errorf("%s: got %+v", name, f)
		}
	}
}
