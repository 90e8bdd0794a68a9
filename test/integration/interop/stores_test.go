//go:build integration && interop && stores

package interop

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
	"github.com/pgha/pgha/test/integration/harness"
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
		waitPublishedBy(s, old, `"sync_standby"`)
		s.Must(standby.Stop(s.Ctx))
		startUnder(s, standby, s.Options.Agent)
		s.Must(s.WaitLog(s.Ctx, standby, harness.ShortTimeout, "a Patroni member holds the leader lock"))
		s.Must(standby.Stop(s.Ctx))
		startUnder(s, standby, patroni(t, "patroni"))

		waitPublishedBy(s, old, `"sync_standby"`)
		s.Post("/switchover", map[string]any{"leader": old.Name}, http.StatusOK, "witched over") // creates a history
		primary, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, old)
		s.Must(err)
		waitPublishedBy(s, primary, `"sync_standby"`)
		s.ExecOn(primary, "CREATE TABLE precious AS SELECT 1 AS id")

		s.PatchVia(primary, map[string]any{"maximum_lag_on_failover": 4711, "pause": true})
		for _, m := range s.Members {
			s.Must(s.WaitLog(s.Ctx, m, harness.ShortTimeout, "PAUSE"))
		}
		stopped := cluster.Mono()
		stopPatroni(s, primary)
		stopPatroni(s, old)
		if kind == cluster.KubernetesAPI {
			api(s, http.MethodPatch, "configmaps/"+s.Options.Scope+"-leader", `{"metadata": {"annotations": {"leader": null}}}`)
		}
		for _, m := range s.Members {
			startUnder(s, m, s.Options.Agent)
		}
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "both members to register", func(context.Context) (bool, string) {
			out, err := s.Pghactl("list", s.Options.Scope, "-o", "json")
			return err == nil && strings.Contains(out, `"a"`) && strings.Contains(out, `"b"`), out
		}))
		s.CtlSucceeds("resume")
		_, err = s.WaitPrimary(s.Ctx, harness.RecoveryTimeout)
		s.Must(err)
		s.Logf("the cluster had no primary for %s, with a ttl of %s", cluster.Mono()-stopped, s.Options.TTL)
		s.ExecOn(s.WaitStable(), "INSERT INTO precious VALUES (2)")
		s.CheckSystemID()
		if out := s.CtlSucceeds("show-config"); !strings.Contains(out, "maximum_lag_on_failover: 4711") {
			s.Error("Patroni's settings were not imported")
		}
		if history, err := s.Get(s.Ctx, "history"); err != nil || !strings.HasPrefix(history, "[[1,") {
			s.Errorf("Patroni's history was not imported: %q, %v", history, err)
		}
		s.CtlFails("expected at least 5", "edit-config", "--set", "ttl=4", "--force")
		s.CtlSucceeds("switchover", "--force")
	})
}

// startPatroniOn starts a synchronous Patroni cluster of two members, and returns its primary.
func startPatroniOn(t *testing.T, kind cluster.EtcdKind) (*harness.Scenario, *cluster.Member) {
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
	s := harness.New(t, o)
	if kind == cluster.KubernetesAPI { // Patroni keeps a member's state in the annotations of its pod
		api(s, http.MethodPost, "serviceaccounts", `{"metadata": {"name": "default"}}`)
		for _, m := range s.Members {
			api(s, http.MethodPost, "pods", fmt.Sprintf(`{"metadata": {"name": %q, "labels": {"application": "patroni",
				"cluster-name": "main"}}, "spec": {"containers": [{"name": "postgres", "image": "none"}]}}`, m.Name))
		}
	}
	for _, m := range s.Members {
		startUnder(s, m, patroni(t, "patroni"))
	}
	primary, err := s.WaitPrimary(s.Ctx, harness.BootTimeout)
	s.Must(err)
	return s, primary
}

func api(s *harness.Scenario, method, path, body string) {
	s.Helper()
	_, err := s.Etcd.API(s.Ctx, method, "/api/v1/namespaces/default/"+path, body)
	s.Must(err)
}

// waitPublishedBy waits until a member's GET /cluster contains text.
func waitPublishedBy(s *harness.Scenario, m *cluster.Member, text string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, text+" in /cluster", func(ctx context.Context) (bool, string) {
		response, err := m.HTTP(ctx, http.MethodGet, "/cluster", nil)
		body := response.Body
		return err == nil && strings.Contains(body, text) && strings.Count(body, `"running"`)+strings.Count(body, `"streaming"`) == 2, body
	}))
}

// stopPatroni stops a paused Patroni, which leaves PostgreSQL running, and then PostgreSQL.
func stopPatroni(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	s.Must(m.Stop(s.Ctx))
	if out, err := s.Cluster.Run("runuser", "-u", s.Options.PostgresUser, "--", filepath.Join(s.Options.PostgresBin, "pg_ctl"), "stop",
		"-m", "fast", "-D", m.DataDir()); err != nil {
		s.Fatalf("pg_ctl: %v\n%s", err, out)
	}
}

func startUnder(s *harness.Scenario, m *cluster.Member, program string) {
	s.Helper()
	s.Must(m.Install(program))
	s.Must(m.Start())
}

// TestStores_NeverStartEmpty loses first the volumes and then the document of a cluster of two.
func TestStores_NeverStartEmpty(t *testing.T) {
	t.Parallel()
	onOtherStores(t, func(t *testing.T, kind cluster.EtcdKind) {
		s := harness.New(t, cluster.Options{
			Etcd: kind, Names: []string{"a", "b"},
			TTL:    5 * time.Second, // the empty member is observed for that long
			Config: func(_ string, config map[string]any) { cluster.Section(config, "pgha")["bootstrap_members"] = 2 },
		})
		primary := s.WaitStable()
		empty := s.Others(primary)[0]
		s.ExecOn(primary, "CREATE TABLE precious AS SELECT 1 AS id")
		s.Must(empty.Stop(s.Ctx))
		s.Must(primary.Stop(s.Ctx))
		staysEmpty := func(reason string) {
			s.Must(os.RemoveAll(empty.DataDir()))
			s.Must(os.RemoveAll(empty.StateDir()))
			s.Must(empty.Start())
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, reason, func(ctx context.Context) (bool, string) {
				why := empty.Why(ctx)
				return strings.Contains(why, reason), why
			}))
			s.Must(s.Holds(s.Ctx, s.Options.TTL, "no database is created", func(context.Context) (bool, string) {
				_, err := os.Stat(filepath.Join(empty.DataDir(), "PG_VERSION"))
				return os.IsNotExist(err), fmt.Sprint(err)
			}))
		}

		staysEmpty("pghactl remove")
		s.Must(empty.Crash(s.Ctx))
		s.Must(s.Etcd.DeleteDocument(s.Ctx, s.Options.Scope))
		staysEmpty("1 of 2 members have not reported")

		s.Must(primary.Start())
		if now := s.WaitStable(); now != primary {
			s.Errorf("%s is the primary, want %s", now.Name, primary.Name)
		}
		s.ExecOn(empty, "TABLE precious")

		// A running cluster recreates a deleted document.
		s.Must(s.Etcd.DeleteDocument(s.Ctx, s.Options.Scope))
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a new leader key", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return leader == primary.Name, fmt.Sprint(leader, err)
		}))
		s.ExecOn(s.WaitStable(), "INSERT INTO precious VALUES (2)")
		s.CheckSystemID()
	})
}
