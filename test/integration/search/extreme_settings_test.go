//go:build integration

package search

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestSettings_ExtremeValues applies valid but extreme PostgreSQL settings, many at a time. The agents must still
// observe their servers, the cluster must fail over, and the old primary must rejoin. A failure is bisected to the
// responsible settings.
func TestSettings_ExtremeValues(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{NoFailoverBackoff: true}) // each round causes a failover
	for _, part := range []struct {
		name     string
		contexts []string
	}{
		{"reload", []string{"sighup", "user", "superuser", "superuser-backend", "backend"}},
		{"restart", []string{"postmaster"}},
	} {
		all := pgtest.Settings(t, s.WaitStable().DSN(), part.contexts...)
		all = slices.DeleteFunc(all, func(p pgtest.Setting) bool {
			// debug_discard_caches works only in debug builds. A missing library makes PostgreSQL refuse the sessions of
			// clients, so the health checks are right to fail.
			return p.Name == "debug_discard_caches" || p.Name == "session_preload_libraries" || p.Name == "local_preload_libraries"
		})
		w := settingsTrial{refused: map[string]string{}, restart: part.name == "restart"}
		for i, round := range splitByStartable(t, s.ClientCertificate(), pgtest.Rounds(all)) {
			if len(round) == 0 {
				continue
			}
			t.Run(fmt.Sprintf("%s, round %d", part.name, i), func(t *testing.T) {
				w.Scenario = &harness.Scenario{T: t, Cluster: s.Cluster, Ctx: t.Context()}
				w.tried += len(round)
				w.heldBack = i%2 == 1
				for what, err := range pgtest.Culprits(round, w.try) {
					t.Errorf("%s: %v", what, err)
				}
			})
		}
		t.Logf("%s: %d values of %d settings, %d rejected: %v", part.name, w.tried, len(all), len(w.refused), w.refused)
	}
}

// splitByStartable splits each round into the settings that PostgreSQL starts with and those that it does not. The
// agent would hold back the latter, and the rest of the round with them.
func splitByStartable(t *testing.T, certificate string, rounds []map[string]string) (out []map[string]string) {
	t.Helper()
	server := pgtest.Start(t)
	starts := func(some map[string]string) error {
		all := map[string]string{"shared_preload_libraries": "pg_stat_statements"} // as on a member
		maps.Copy(all, some)
		// as on a member, whatever the dynamic configuration says
		maps.Copy(all, map[string]string{"ssl": "on", "ssl_cert_file": certificate, "ssl_key_file": certificate})
		return server.StartsWith(t, all)
	}
	for _, good := range rounds {
		bad := map[string]string{}
		for {
			culprits := pgtest.Culprits(good, starts)
			if len(culprits) == 0 {
				break
			}
			for what := range culprits {
				name, _, _ := strings.Cut(what, "=") // if settings fail only in combination, removing one is enough
				bad[name] = good[name]
				delete(good, name)
			}
		}
		t.Logf("PostgreSQL does not start with %v", bad)
		out = append(out, good, bad)
	}
	return out
}

// settingsTrial holds the state of a test run over many settings.
type settingsTrial struct {
	*harness.Scenario
	restart bool
	// heldBack is set if PostgreSQL cannot start with the settings, so that each member must keep its previous ones.
	heldBack bool
	tried    int
	revision int
	refused  map[string]string // values that the agents rejected, with the reason
}

// try applies the settings, performs a failover and reverts the settings. It returns the first failure.
func (w *settingsTrial) try(some map[string]string) error {
	started := cluster.Mono()
	defer func() { w.Logf("%d settings took %s", len(some), (cluster.Mono() - started).Round(time.Second)) }()
	err := w.apply(some)
	if err == nil {
		err = w.failOver()
	}
	for _, m := range w.Members {
		const held = "failed to start with"
		if why := m.Why(w.Ctx); err == nil && !w.heldBack && strings.Contains(why, held) {
			err = fmt.Errorf("%s fell back to previous settings: %s", m.Name, why[strings.Index(why, held):])
		}
	}
	none := map[string]any{}
	for name := range some {
		none[name] = nil
	}
	w.Patch(harness.Parameters(none))
	if err != nil {
		w.Must(w.Repair(w.Ctx))
	}
	return err
}

// apply applies the settings on all members, except for those that the agents reject.
func (w *settingsTrial) apply(some map[string]string) error {
	w.revision++
	mark := fmt.Sprintf("trial.step = '%d'", w.revision)
	values := map[string]any{"trial.step": w.revision}
	for name, v := range some {
		values[name] = v
	}
	for {
		resp, err := w.Members[0].HTTP(w.Ctx, http.MethodPatch, "/config", harness.Parameters(values))
		if err != nil {
			return err
		}
		if resp.Code == http.StatusOK {
			break
		}
		names := slices.DeleteFunc(slices.Collect(maps.Keys(values)),
			func(n string) bool { return !strings.Contains(resp.Body, "parameters."+n+":") })
		if len(names) == 0 {
			return fmt.Errorf("PATCH /config: %v", resp)
		}
		for _, n := range names {
			w.refused[fmt.Sprintf("%s=%v", n, values[n])] = resp.Body
			delete(values, n)
		}
	}
	var text []byte
	err := w.WaitFor(w.Ctx, harness.ShortTimeout, "postgresql.conf to be updated on all members",
		func(context.Context) (ok bool, state string) {
			for _, m := range w.Members {
				var err error
				if text, err = os.ReadFile(filepath.Join(m.DataDir(), "postgresql.conf")); err != nil ||
					!strings.Contains(string(text), mark) {
					return false, m.Name
				}
			}
			return true, ""
		})
	for name := range values {
		if !strings.Contains(string(text), "\n"+strings.ToLower(name)+" = ") {
			w.refused[fmt.Sprintf("%s=%v", name, values[name])] = "omitted from postgresql.conf"
		}
	}
	if err == nil && w.restart {
		var out string
		w.Must(w.WaitFor(w.Ctx, harness.RecoveryTimeout, "automatic restarts to finish", func(context.Context) (bool, string) {
			out, err = w.Pghactl("restart", w.Options.Scope, "--force")
			return err == nil || !strings.Contains(err.Error()+out, "already in progress"), out
		}))
		switch {
		case err == nil:
		case w.heldBack && strings.Contains(err.Error()+out, "would not start again"),
			w.heldBack && strings.Contains(err.Error()+out, "running again, but without a new setting"):
			err = nil // expected; the failover that follows tests which settings a member starts with
		default:
			err = fmt.Errorf("%w: %s", err, out)
		}
	}
	return err
}

// failOver powers the primary off, waits for a new primary and checks that the old one rejoins.
func (w *settingsTrial) failOver() error {
	primary, err := w.waitStreaming()
	if err != nil {
		return err
	}
	if err := primary.Crash(w.Ctx); err != nil {
		return err
	}
	err = w.WaitFor(w.Ctx, harness.PromoteTimeout, "a new primary",
		func(ctx context.Context) (bool, string) { return w.Primary(ctx) != nil, "none" })
	if err := primary.PowerOn(w.Ctx); err != nil {
		return err
	}
	if err == nil {
		err = w.Etcd.Restore(w.Ctx) // the next round needs the vote of this host's etcd member
	}
	if err == nil {
		_, err = w.waitStreaming()
	}
	return err
}

// waitStreaming waits until there is a primary and all other members stream and vote. It queries the agents, because
// the settings would also affect an SQL session.
func (w *settingsTrial) waitStreaming() (primary *cluster.Member, err error) {
	err = w.WaitFor(w.Ctx, harness.RecoveryTimeout, "a primary and its replicas", func(ctx context.Context) (bool, string) {
		if primary = w.Primary(ctx); primary == nil {
			return false, "no primary"
		}
		var sync struct {
			Leader string `json:"leader"`
			Voters string `json:"sync_standby"`
		}
		key, _ := w.Get(ctx, "sync")
		if json.Unmarshal([]byte(key), &sync) != nil || sync.Leader != primary.Name ||
			!strings.Contains(sync.Voters, ",") {
			return false, "/sync is " + key
		}
		for _, m := range w.Others(primary) {
			st, err := m.Status(ctx)
			if code := m.Code(ctx, "/replica"); code != http.StatusOK || st.ReplicationState != "streaming" {
				return false, fmt.Sprintf("leader is %s, /replica on %s: %d, %+v, %v", primary.Name, m.Name, code, st, err)
			}
		}
		return true, ""
	})
	return primary, err
}
