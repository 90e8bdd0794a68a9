package managed

import (
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

// A pending change turns the operator's condition Degraded into Progressing.
func TestStoredStatus_OnlyTheLeaderReportsPendingRoles(t *testing.T) {
	for _, leads := range []bool{false, true} {
		env := feature.Env{
			Member: member{"a", leads}, Settings: func() *feature.Settings { return &feature.Settings{Config: &config.Config{}} },
		}
		if s := storedStatus(newFixture(t).state(), env, true); s.Writable != leads || (s.Pending != "") != leads {
			t.Errorf("leads=%t: got %+v", leads, s)
		}
	}
}
