package managed

import (
	"regexp"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/report"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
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

func TestExplainVersion_NamesTheCause(t *testing.T) {
	problems := []cluster.Problem{
		{Problem: problem.Problem{Code: problem.BootstrapFailed, Summary: "initdb is version 17"}},
		{Problem: problem.Problem{Code: majorupgrade.UpgradeBlocked, Summary: "could not find PostgreSQL 18"}},
	}
	for _, tt := range []struct {
		running           string
		declared          int
		critical, pending string
	}{
		{"", 15, "^initdb is version 17$", "^$"},
		{"17.12", 18, "^$", "is 18, but the cluster runs PostgreSQL 17.*could not find PostgreSQL 18"},
		{"19beta1", 19, "^$", "^$"},
		{"17.12", 0, "^$", "^$"},
	} {
		s := report.Status{Writable: tt.running != "", Cluster: report.Cluster{Version: tt.running}}
		explainVersion(&s, tt.declared, problems)
		if !regexp.MustCompile(tt.critical).MatchString(s.Critical) || !regexp.MustCompile(tt.pending).MatchString(s.Pending) {
			t.Errorf("%+v: got %+v", tt, s)
		}
	}
}
