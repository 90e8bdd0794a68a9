//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/pgha/pgha/test/cluster"
)

// interruptOperation writes the record that an agent leaves behind when it is killed.
func (s *scenario) interruptOperation() {
	primary := s.waitStable()
	standby := s.Others(primary)[0]
	s.must(standby.Kill9(s.ctx, cluster.Agent))
	record := fmt.Sprintf(`{"kind":"example","member":%q,"status":"running","attempts":1}`, standby.Name)
	_, err := s.Etcd.Client().Put(s.ctx, s.Key("pgha/operations/1"), record)
	s.must(err)
	s.must(standby.Start())

	s.must(s.WaitFor(s.ctx, shortTimeout, "the operation is recorded as interrupted", func(ctx context.Context) (bool, string) {
		a, err := primary.HTTP(ctx, http.MethodGet, "/pgha/operations/1", nil)
		return strings.Contains(a.Body, `"status":"interrupted"`), fmt.Sprint(a, err)
	}))
	if out, err := s.Pghactl("operations", "show", "1"); err != nil || !strings.Contains(out, "the agent stopped") {
		s.Errorf("pghactl operations show: %v: %s", err, out)
	}
	a, err := primary.HTTP(s.ctx, http.MethodPost, "/pgha/operations/1/cancel", nil)
	if err != nil || a.Code != http.StatusConflict {
		s.Errorf("cancel a finished operation: got %+v and error %v, want status 409", a, err)
	}
}
