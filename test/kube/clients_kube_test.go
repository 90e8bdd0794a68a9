//go:build kube

package kube_test

import (
	"fmt"
	"testing"
)

func TestKubeClients_AreNotMisled(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "clients")
	r.install("replicas: 2\n" + addPooler + withoutEtcd)
	r.waitHealthy(2)
	primary := r.primary()
	standby, password := r.standbyOf(primary), r.secretKey(fullName+"-credentials", "admin")
	query := func(address, sql string) (string, error) {
		return r.exec(primary, "psql", "-XAtwc", sql, "postgresql://admin:"+password+"@"+address+"/app?connect_timeout=3")
	}

	r.waitForQuery(`SELECT bool_and(datcollate = 'C' AND datlocprovider = 'b') FROM pg_database`, "t")

	r.waitFor("a login through the pooler", func() error {
		_, err := query(poolerService, "SET app.tenant = first")
		return err
	})
	for range 3 {
		if got := r.must(query(poolerService, "SELECT current_setting('app.tenant', true)")); got != "" {
			t.Errorf("another client has the tenant %q", got)
		}
	}

	waitForReads := func(want bool) {
		t.Helper()
		for _, address := range []string{fullName + ":5433", fullName + "-replica"} {
			r.waitFor(fmt.Sprintf("reads at %s to be %t", address, want), func() error {
				if _, err := query(address, "SELECT 1"); (err == nil) != want {
					return fmt.Errorf("got %v", err) //nolint:errorlint // it may be nil
				}
				return nil
			})
		}
	}
	waitForReads(true)
	r.must(r.psql(standby, "SELECT pg_wal_replay_pause()"))
	waitForReads(false)
	r.must(r.psql(standby, "SELECT pg_wal_replay_resume()"))
	waitForReads(true)
}
