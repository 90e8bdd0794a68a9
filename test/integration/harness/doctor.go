//go:build integration

package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/test/cluster"
)

// doctor runs pghactl doctor, and checks that its exit status matches the findings.
func (s *Scenario) doctor(timeout string) (r doctor.Report) {
	s.Helper()
	out, err := s.Pghactl("doctor", "-o", "json", "--timeout", timeout)
	if decodeErr := json.NewDecoder(strings.NewReader(out)).Decode(&r); decodeErr != nil {
		s.Fatalf("%v, %v: %s", err, decodeErr, out)
	}
	if critical := r.Count(problem.Critical); critical > 0 != (err != nil && strings.Contains(err.Error(), "exit status 1")) {
		s.Errorf("%d critical findings, but the result is %v", critical, err)
	}
	return r
}

// WaitReport runs pghactl doctor until its report satisfies a condition.
func (s *Scenario) WaitReport(what string, condition func(doctor.Report) bool) (r doctor.Report) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, what, func(context.Context) (bool, string) {
		r = s.doctor("5s")
		return condition(r), fmt.Sprintf("%+v", r)
	}))
	return r
}

func FailureOf(r doctor.Report, m *cluster.Member) doctor.Failure {
	for _, f := range r.Failures {
		if f.Member == m.Name {
			return f
		}
	}
	return doctor.Failure{}
}
