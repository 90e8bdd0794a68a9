//go:build integration && backups

package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// waitDumps waits until the dumps in pghactl backup list have exactly the given statuses, and none is running.
func waitDumps(s *harness.Scenario, statuses ...dumpapi.Status) (dumps []dumpapi.Summary) {
	s.Helper()
	s.WaitOverview("the dumps", func(o backupclient.Overview) bool {
		dumps = nil
		s.Must(json.Unmarshal(o.Extra[dumpapi.Listing], &dumps))
		return slices.EqualFunc(dumps, statuses, func(d dumpapi.Summary, want dumpapi.Status) bool { return d.Status == want }) &&
			!slices.ContainsFunc(o.Jobs, func(j backupclient.JobOverview) bool { return j.Running != nil })
	})
	return dumps
}

func TestBackup_LogicalDumps(t *testing.T) {
	t.Parallel()
	mount := filepath.Join(pgtest.Dir(t), "mount")
	to := mount + "/dumps"
	s := harness.New(t, harness.WithBackup(cluster.Options{HAProxy: true},
		map[string]any{"logical": map[string]any{"to": to, "keep": 2}}))
	primary := s.WaitStable()

	// All members report the missing mount point. The first dump follows once it exists.
	for _, m := range s.Members {
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout,
			cluster.Problem("backup_repository_unusable").With("no such file or directory")))
	}
	s.Must(os.Mkdir(mount, 0o700))
	pgtest.Chown(t, mount)
	first := waitDumps(s, dumpapi.Complete)[0]

	s.SQL(primary, "CREATE DATABASE shop")
	proxy := s.ProxyDSN()
	psql := func(statement string) string {
		out, err := s.Cluster.Run("psql", "-XAtqc", statement, strings.Replace(proxy, "/postgres?", "/shop?", 1))
		s.Must(err)
		return strings.TrimSpace(out)
	}
	psql("CREATE ROLE clerk; CREATE TABLE orders AS SELECT generate_series(1, 1000); ALTER TABLE orders OWNER TO clerk")

	// The primary is lost while pg_dump waits for a lock on a standby. The new leader repeats the dump by itself.
	s.SQL(primary, "CREATE TABLE locked ()")
	conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
	s.Must(err)
	defer conn.Close(s.Ctx)
	_, err = conn.Exec(s.Ctx, "BEGIN; LOCK locked")
	s.Must(err)
	_, err = s.Pghactl("backup", "now", "--logical", "--no-wait")
	s.Must(err)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "pg_dump to wait", func(ctx context.Context) (bool, string) {
		const waiting = "SELECT count(*) FROM pg_stat_activity " +
			"WHERE application_name = 'pgha-dump' AND wait_event_type = 'Lock'"
		return slices.ContainsFunc(s.Others(primary), func(m *cluster.Member) bool {
			n, _ := m.SQL(ctx, waiting)
			return n == "1"
		}), "it waits on no standby"
	}))
	s.WaitOverview("an incomplete dump", func(o backupclient.Overview) bool {
		return strings.Contains(string(o.Extra[dumpapi.Listing]), string(dumpapi.Incomplete))
	})
	s.Must(primary.Crash(s.Ctx))
	primary, err = s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, primary)
	s.Must(err)
	if dumps := waitDumps(s, dumpapi.Complete, dumpapi.Complete); dumps[0].Name != first.Name || dumps[1].Databases != 3 {
		t.Fatalf("dumps after the failure: %+v", dumps)
	}

	out, err := s.Pghactl("backup", "now", "--logical")
	s.Must(err)
	dumps := waitDumps(s, dumpapi.Complete, dumpapi.Complete)
	list, err := s.Pghactl("backup", "list")
	s.Must(err)
	if !strings.Contains(out, dumps[1].Name) || !strings.Contains(list, dumps[1].Name) || dumps[0].Name == first.Name {
		t.Fatalf("the first dump was %s:\n%s\n%s", first.Name, out, list)
	}
	t.Logf("\n%s\n%s", out, list)

	// The commands of the guide restore through the proxy.
	s.SQL(primary, "DROP DATABASE shop")
	s.SQL(primary, "DROP ROLE clerk")
	bin, err := cluster.BinDir()
	s.Must(err)
	viaProxy, err := s.Connect(s.Ctx, proxy, nil)
	s.Must(err)
	defer viaProxy.Close(s.Ctx)
	c := viaProxy.Config()
	out, err = s.Cluster.Run("env", "PATH="+bin+":"+os.Getenv("PATH"), "URL="+to, "DUMP="+dumps[1].Name,
		"PGHOST="+c.Host, fmt.Sprint("PGPORT=", c.Port), "PGUSER="+c.User, "PGPASSWORD="+c.Password,
		"PGSSLCERT="+s.ClientCertificate(), "PGSSLKEY="+s.ClientCertificate(),
		"bash", "-ec", `pgha-dump list "$URL"; exec >/dev/null;`+codeBlocks(t, "how-to/backup-tools.md", "Restore a dump", "sh")[0])
	s.Must(err)
	t.Logf("\n%s", out)
	if got := psql("SELECT count(*), tableowner FROM orders, pg_tables WHERE tablename = 'orders' GROUP BY 2"); got != "1000|clerk" {
		t.Errorf("restored %q", got)
	}
}
