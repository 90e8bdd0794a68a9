package agent

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

func TestProblemMetric_FollowsCurrentProblems(t *testing.T) {
	registry := prometheus.NewRegistry()
	a := newIdleAgent(t, Options{Registry: registry})
	expect := func(want string) {
		t.Helper()
		a.publish()
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, family := range families {
			for _, m := range family.GetMetric() {
				var labels []string
				for _, l := range m.GetLabel() {
					if l.GetValue() != "" {
						labels = append(labels, l.GetName()+"="+l.GetValue())
					}
				}
				if family.GetName() == "pgha_problem" {
					got = append(got, fmt.Sprintf("%s %v", strings.Join(labels, ","), m.GetGauge().GetValue()))
				}
			}
		}
		if got := strings.Join(got, "; "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	expect("")

	a.reportConfig(&config.Config{Mistakes: config.Problems{{Path: "nam"}, {Path: "scpoe"}}})
	a.SetProblems(server.SourceWrites, problem.New(problem.DiskReadOnly, "read-only"))
	expect("code=config_file_invalid,severity=warning 2; code=disk_read_only,severity=critical 1")

	a.reportConfig(new(config.Config))
	a.SetProblems(server.SourceWrites, problem.New(problem.PortClosed, "closed").About(problem.Etcd, "c\xff"))
	expect("code=port_closed,peer=c?,service=pgha-etcd,severity=warning 1")

	a.SetProblems(server.SourceWrites)
	a.applySnapshot(dcs.Snapshot{
		Revision: 1, KVs: []dcs.KV{{Key: dcs.KeyInitialize, Value: []byte("7321456789012345678"), ModRevision: 1}},
	}, nil)
	expect("code=no_leader,severity=critical 1")
}
