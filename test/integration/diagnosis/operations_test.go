//go:build integration

package diagnosis

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// interruptOperation writes the record that an agent leaves behind when it is killed.
func interruptOperation(s *harness.Scenario) {
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	s.Must(standby.Kill9(s.Ctx, cluster.Agent))
	record := fmt.Sprintf(`{"kind":"example","member":%q,"status":"running","attempts":1}`, standby.Name)
	_, err := s.Etcd.Client().Put(s.Ctx, s.Key("pgha/operations/1"), record)
	s.Must(err)
	s.Must(standby.Start())

	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the operation is recorded as interrupted", func(ctx context.Context) (bool, string) {
		a, err := primary.HTTP(ctx, http.MethodGet, "/pgha/operations/1", nil)
		return strings.Contains(a.Body, `"status":"interrupted"`), fmt.Sprint(a, err)
	}))
	if out, err := s.Pghactl("operations", "show", "1"); err != nil || !strings.Contains(out, "the agent stopped") {
		s.Errorf("pghactl operations show: %v: %s", err, out)
	}
	a, err := primary.HTTP(s.Ctx, http.MethodPost, "/pgha/operations/1/cancel", nil)
	if err != nil || a.Code != http.StatusConflict {
		s.Errorf("cancel a finished operation: got %+v and error %v, want status 409", a, err)
	}
}
