//go:build integration && interop && stores

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// onOtherStores runs a test on the Kubernetes API and on ZooKeeper.
func onOtherStores(t *testing.T, test func(t *testing.T, kind cluster.EtcdKind)) {
	t.Helper()
	t.Run("kubernetes", func(t *testing.T) { test(t, cluster.KubernetesAPI) })
	t.Run("zookeeper", func(t *testing.T) { test(t, cluster.ZooKeeper) })
}

// TestStores_MigrateFromPatroni follows docs/how-to/migrate-deployments.md, with a real Patroni.
func TestStores_MigrateFromPatroni(t *testing.T) {
	t.Parallel()
	onOtherStores(t, func(t *testing.T, kind cluster.EtcdKind) {
		s, old := startPatroniOn(t, kind)
		standby := s.Others(old)[0]
		s.waitPublishedBy(old, `"sync_standby"`)
		s.must(standby.Stop(s.ctx))
		s.startUnder(standby, s.Options.Agent)
		s.must(s.WaitLog(s.ctx, standby, shortTimeout, "a Patroni member holds the leader lock"))
		s.must(standby.Stop(s.ctx))
		s.startUnder(standby, patroni(t, "patroni"))

		s.waitPublishedBy(old, `"sync_standby"`)
		s.post("/switchover", map[string]any{"leader": old.Name}, http.StatusOK, "witched over") // creates a history
		primary, err := s.WaitPrimary(s.ctx, recoveryTimeout, old)
		s.must(err)
		s.waitPublishedBy(primary, `"sync_standby"`)
		s.execOn(primary, "CREATE TABLE precious AS SELECT 1 AS id")

		s.patchVia(primary, map[string]any{"maximum_lag_on_failover": 4711, "pause": true})
		for _, m := range s.Members {
			s.must(s.WaitLog(s.ctx, m, shortTimeout, "PAUSE"))
		}
		stopped := cluster.Mono()
		s.stopPatroni(primary)
		s.stopPatroni(old)
		if kind == cluster.KubernetesAPI {
			s.api(http.MethodPatch, "configmaps/"+s.Options.Scope+"-leader", `{"metadata": {"annotations": {"leader": null}}}`)
		}
		for _, m := range s.Members {
			s.startUnder(m, s.Options.Agent)
		}
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "both members to register", func(context.Context) (bool, string) {
			out, err := s.Pghactl("list", s.Options.Scope, "-o", "json")
			return err == nil && strings.Contains(out, `"a"`) && strings.Contains(out, `"b"`), out
		}))
		s.ctlSucceeds("resume")
		_, err = s.WaitPrimary(s.ctx, recoveryTimeout)
		s.must(err)
		s.Logf("the cluster had no primary for %s, with a ttl of %s", cluster.Mono()-stopped, s.Options.TTL)
		s.execOn(s.waitStable(), "INSERT INTO precious VALUES (2)")
		s.checkSystemID()
		if out := s.ctlSucceeds("show-config"); !strings.Contains(out, "maximum_lag_on_failover: 4711") {
			s.Error("Patroni's settings were not imported")
		}
		if history, err := s.Get(s.ctx, "history"); err != nil || !strings.HasPrefix(history, "[[1,") {
			s.Errorf("Patroni's history was not imported: %q, %v", history, err)
		}
		s.ctlFails("expected at least 5", "edit-config", "--set", "ttl=4", "--force")
		s.ctlSucceeds("switchover", "--force")
	})
}

// startPatroniOn starts a synchronous Patroni cluster of two members, and returns its primary.
func startPatroniOn(t *testing.T, kind cluster.EtcdKind) (*scenario, *cluster.Member) {
	t.Helper()
	o := patroniOptions(cluster.Options{Etcd: kind, Names: []string{"a", "b"}, Scope: "main"})
	o.Mode = cluster.Synchronous
	if kind == cluster.KubernetesAPI {
		o.Config = func(_ string, config map[string]any) {
			delete(config, "namespace") // Patroni would use it as the Kubernetes namespace
			config["kubernetes"] = map[string]any{
				"context": "test", "namespace": "default", "labels": map[string]any{"application": "patroni"},
			}
		}
	}
	s := newScenario(t, o)
	if kind == cluster.KubernetesAPI { // Patroni keeps a member's state in the annotations of its pod
		s.api(http.MethodPost, "serviceaccounts", `{"metadata": {"name": "default"}}`)
		for _, m := range s.Members {
			s.api(http.MethodPost, "pods", fmt.Sprintf(`{"metadata": {"name": %q, "labels": {"application": "patroni",
				"cluster-name": "main"}}, "spec": {"containers": [{"name": "postgres", "image": "none"}]}}`, m.Name))
		}
	}
	for _, m := range s.Members {
		s.startUnder(m, patroni(t, "patroni"))
	}
	primary, err := s.WaitPrimary(s.ctx, bootTimeout)
	s.must(err)
	return s, primary
}

func (s *scenario) api(method, path, body string) {
	s.Helper()
	_, err := s.Etcd.API(s.ctx, method, "/api/v1/namespaces/default/"+path, body)
	s.must(err)
}

// waitPublishedBy waits until a member's GET /cluster contains text.
func (s *scenario) waitPublishedBy(m *cluster.Member, text string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, text+" in /cluster", func(ctx context.Context) (bool, string) {
		response, err := m.HTTP(ctx, http.MethodGet, "/cluster", nil)
		body := response.Body
		return err == nil && strings.Contains(body, text) && strings.Count(body, `"running"`)+strings.Count(body, `"streaming"`) == 2, body
	}))
}

// stopPatroni stops a paused Patroni, which leaves PostgreSQL running, and then PostgreSQL.
func (s *scenario) stopPatroni(m *cluster.Member) {
	s.Helper()
	s.must(m.Stop(s.ctx))
	if out, err := s.Cluster.Run("runuser", "-u", s.Options.PostgresUser, "--", filepath.Join(s.Options.PostgresBin, "pg_ctl"), "stop",
		"-m", "fast", "-D", m.DataDir()); err != nil {
		s.Fatalf("pg_ctl: %v\n%s", err, out)
	}
}

func (s *scenario) startUnder(m *cluster.Member, program string) {
	s.Helper()
	s.must(m.Install(program))
	s.must(m.Start())
}

// TestStores_NeverStartEmpty loses first the volumes and then the document of a cluster of two.
func TestStores_NeverStartEmpty(t *testing.T) {
	t.Parallel()
	onOtherStores(t, func(t *testing.T, kind cluster.EtcdKind) {
		s := newScenario(t, cluster.Options{
			Etcd: kind, Names: []string{"a", "b"},
			TTL:    5 * time.Second, // the empty member is observed for that long
			Config: func(_ string, config map[string]any) { cluster.Section(config, "pgha")["bootstrap_members"] = 2 },
		})
		primary := s.waitStable()
		empty := s.Others(primary)[0]
		s.execOn(primary, "CREATE TABLE precious AS SELECT 1 AS id")
		s.must(empty.Stop(s.ctx))
		s.must(primary.Stop(s.ctx))
		staysEmpty := func(reason string) {
			s.must(os.RemoveAll(empty.DataDir()))
			s.must(os.RemoveAll(empty.StateDir()))
			s.must(empty.Start())
			s.must(s.WaitFor(s.ctx, recoveryTimeout, reason, func(ctx context.Context) (bool, string) {
				why := empty.Why(ctx)
				return strings.Contains(why, reason), why
			}))
			s.must(s.Holds(s.ctx, s.Options.TTL, "no database is created", func(context.Context) (bool, string) {
				_, err := os.Stat(filepath.Join(empty.DataDir(), "PG_VERSION"))
				return os.IsNotExist(err), fmt.Sprint(err)
			}))
		}

		staysEmpty("pghactl remove")
		s.must(empty.Crash(s.ctx))
		s.must(s.Etcd.DeleteDocument(s.ctx, s.Options.Scope))
		staysEmpty("1 of 2 members have not reported")

		s.must(primary.Start())
		if now := s.waitStable(); now != primary {
			s.Errorf("%s is the primary, want %s", now.Name, primary.Name)
		}
		s.execOn(empty, "TABLE precious")

		// A running cluster recreates a deleted document.
		s.must(s.Etcd.DeleteDocument(s.ctx, s.Options.Scope))
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "a new leader key", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return leader == primary.Name, fmt.Sprint(leader, err)
		}))
		s.execOn(s.waitStable(), "INSERT INTO precious VALUES (2)")
		s.checkSystemID()
	})
}
