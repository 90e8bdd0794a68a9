//go:build integration && cdc

package cdc

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// jdbcDriver is where Debian installs PostgreSQL's JDBC driver.
const jdbcDriver = "/usr/share/java/postgresql.jar"

// TestCDC_MissesNoChange follows the default cluster with JDBC's replication stream and with a subscriber. Both create
// their own slots. The subscriber's has the failover property where PostgreSQL has it.
func TestCDC_MissesNoChange(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Network: cluster.Namespaces, Disks: []string{"a", "b", "c"}, HAProxy: true,
		NoFailoverBackoff: true,                // three failovers follow each other
		PostgresBin:       pgtest.Installed(t), // the fast replacement for initdb does not flush
	})
	w := s.NewWriter(cluster.WriterOptions{})
	consumers := startConsumers(s)
	leaderChange := func(name string, fault func(s *harness.Scenario, old *cluster.Member)) {
		s.Step(name, func(s *harness.Scenario) {
			old := s.WaitProtected("jdbc", "feed")
			fault(s, old)
			next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
			s.Must(err)
			s.WaitWritesOn(w, next)
			consumers.check(s, next)
			s.Must(s.Repair(s.Ctx))
		})
	}
	leaderChange("switchover", func(s *harness.Scenario, _ *cluster.Member) { ctlAsClient(s, "switchover", "--force") })
	leaderChange("crash", func(s *harness.Scenario, old *cluster.Member) { s.Must(old.Crash(s.Ctx)) })
	leaderChange("power cut", func(s *harness.Scenario, old *cluster.Member) { s.Must(s.PowerCut(s.Ctx, old)) })
	leaderChange("a consumer has received discarded commits", func(s *harness.Scenario, old *cluster.Member) {
		conn, err := s.Connect(s.Ctx, old.DSN(), nil)
		s.Must(err)
		defer conn.Close(s.Ctx)
		s.Must(old.Partition(s.Ctx, cluster.FromMembers))
		_, err = conn.Exec(s.Ctx, "SET synchronous_commit = local; INSERT INTO ledger (id) SELECT generate_series(-500, -1)")
		s.Must(err)
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the doomed rows to be consumed", func(context.Context) (bool, string) {
			return slices.Contains(consumers.streamed(s), -1), ""
		}))
		s.Must(old.Crash(s.Ctx))
	})
	s.WaitProtected("jdbc", "feed")
	if history := ctlAsClient(s, "history"); strings.Contains(history, "logical slot") {
		t.Errorf("the history reports a lost slot:\n%s", history)
	}
	s.CheckLedger(harness.NoLoss, 0, w, nil)
}

// ctlAsClient runs pghactl in the network namespace of the cluster's clients.
func ctlAsClient(s *harness.Scenario, command string, args ...string) string {
	s.Helper()
	out, err := s.Cluster.Run(s.Options.Ctl, append([]string{"-c", s.CtlConfig(), command, s.Options.Scope}, args...)...)
	s.Must(err)
	return out
}

// consumers are a JDBC client and a subscriber that have received every row after first.
type consumers struct {
	subscriber  *pgtest.Server
	output, log string // the JDBC client's files
	first       int64
}

func startConsumers(s *harness.Scenario) *consumers {
	s.Helper()
	primary, dir := s.WaitStable(), s.TempDir()
	c := &consumers{subscriber: pgtest.Start(s.T), output: filepath.Join(dir, "rows"), log: filepath.Join(dir, "log")}
	s.SQL(primary, "CREATE ROLE reader LOGIN REPLICATION PASSWORD 'secret'")
	s.SQL(primary, "GRANT CONNECT ON DATABASE postgres TO reader")
	s.SQL(primary, "GRANT pg_read_all_data TO reader")
	address := forwardToProxy(s)
	s.SQL(primary, "CREATE PUBLICATION feed FOR TABLE ledger")
	java := exec.CommandContext(s.Ctx, "java", "-XX:TieredStopAtLevel=1", "-Xmx128m", "-cp", jdbcDriver,
		"testdata/ChangeReader.java", "jdbc:postgresql://"+address+"/postgres?user=reader&"+
			"password=secret&sslmode=require&replication=database&assumeMinServerVersion=14&preferQueryMode=simple", "jdbc")
	create := func(path string) *os.File {
		f, err := os.Create(path)
		s.Must(err)
		s.Cleanup(func() { _ = f.Close() }) // only the client has written to it
		return f
	}
	java.Stdout, java.Stderr = create(c.output), create(c.log)
	s.Must(java.Start())
	s.Cleanup(func() { _ = java.Wait() }) // it is killed when the test ends

	options := ""
	if s.SQL(primary, "SHOW server_version_num") >= "170000" {
		options = " WITH (failover)"
	}
	c.subscriber.SQL(s.T, "CREATE TABLE ledger (id bigint PRIMARY KEY, at timestamptz)")
	// The subscriber may not read the default certificate, which is in the home directory of the test's user.
	c.subscriber.SQL(s.T, "CREATE SUBSCRIPTION feed CONNECTION 'postgres://reader:secret@"+address+
		"/postgres?sslmode=require&sslcert=/nonexistent' PUBLICATION feed"+options)
	s.Must(s.WaitFor(s.Ctx, 2*harness.RecoveryTimeout, "both consumers to start", func(ctx context.Context) (bool, string) {
		state, _ := pgtest.Query(ctx, c.subscriber.DSN(), "SELECT srsubstate FROM pg_subscription_rel")
		log, _ := os.ReadFile(c.log)
		return state == "r" && len(c.streamed(s)) > 0, state + "\n" + string(log)
	}))
	var err error
	c.first, err = strconv.ParseInt(s.SQL(primary, "SELECT max(id) FROM ledger"), 10, 64)
	s.Must(err)
	return c
}

// forwardToProxy returns a loopback address for the proxy's primary port, which is in another network namespace.
func forwardToProxy(s *harness.Scenario) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	s.Must(err)
	s.Cleanup(func() { _ = listener.Close() }) // ends the loop below
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // the consumer sees an error as the end of its connection
		to.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := s.Dial(s.Ctx, "tcp", s.Proxy.PrimaryAddress())
			if err != nil {
				client.Close()
				continue
			}
			go pipe(client, server)
			go pipe(server, client)
		}
	}()
	return listener.Addr().String()
}

// streamed returns the IDs of the rows that the JDBC client has received.
func (c *consumers) streamed(s *harness.Scenario) []int64 {
	text, err := os.ReadFile(c.output)
	s.Must(err)
	complete := string(text[:strings.LastIndexByte(string(text), '\n')+1])
	return s.ParseIDs("[" + strings.Join(strings.Fields(complete), ",") + "]")
}

// check waits until both consumers have received a row that is newer than all current ones, and counts the missing rows.
func (c *consumers) check(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	rows := s.ParseIDs(s.SQL(primary, "SELECT json_agg(id) FROM ledger"))
	marker := s.SQL(primary, "INSERT INTO ledger (id) SELECT least(min(id), -1000) - 1 FROM ledger RETURNING id")
	id := s.ParseIDs("[" + marker + "]")[0]
	var subscribed []int64
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "both consumers to catch up", func(ctx context.Context) (bool, string) {
		got, err := pgtest.Query(ctx, c.subscriber.DSN(), "SELECT json_agg(id) FROM ledger")
		s.Must(err)
		subscribed = s.ParseIDs(got)
		log, _ := os.ReadFile(c.log)
		return slices.Contains(subscribed, id) && slices.Contains(c.streamed(s), id),
			fmt.Sprintf("JDBC:\n%s\nsubscriber:\n%s", log, c.subscriber.Log())
	}))
	for name, ids := range map[string][]int64{"JDBC": c.streamed(s), "subscriber": subscribed} {
		report := s.Compare(ids, rows, c.first)
		s.Logf("%s: %d rows, %d missing, %d duplicates", name, report.Rows, len(report.Missed), report.Duplicates)
		if len(report.Missed) > 0 {
			s.Errorf("%s missed these rows: %v", name, report.Missed)
		}
	}
}
