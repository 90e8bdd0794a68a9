//go:build integration

package core

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// checkLossReported checks that the log, the metric and the history of a member that has rejoined once all have the same
// number of lost transactions.
func checkLossReported(s *harness.Scenario, m *cluster.Member, want int) {
	s.Helper()
	s.WaitOutput(fmt.Sprintf("discarded %d transactions (", want), "history")
	metrics, err := m.HTTP(s.Ctx, http.MethodGet, "/metrics", nil)
	s.Must(err)
	if line := fmt.Sprintf("\npgha_rejoin_lost_transactions_total %d\n", want); !strings.Contains(metrics.Body, line) {
		s.Errorf("the metrics lack%s", line)
	}
	if m.Logged(`"lost_transactions": -1`) || !m.Logged("compared timelines", fmt.Sprintf(`"lost_transactions": %d,`, want)) {
		s.Errorf("the comparison was not logged with %d lost transactions", want)
	}
}
