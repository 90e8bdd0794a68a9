package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func TestMain(m *testing.M) { pgtest.Main(m) }

// node is one member of a test cluster: the Server under test and its postmaster.
type node struct {
	*Server
	t  *testing.T
	pm *pgtest.Postmaster
}

var testHBA = []string{
	"local all all scram-sha-256",
	"host all all 127.0.0.1/32 scram-sha-256",
	"host replication all 127.0.0.1/32 scram-sha-256",
}

func newNode(t *testing.T, name string, change ...func(*Options)) *node {
	t.Helper()
	dir := pgtest.Dir(t)
	opt := Options{
		Name: name, Scope: "test", DataDir: filepath.Join(dir, "Bob's data"), BinDir: pgtest.BinDir(t),
		ListenAddresses: "127.0.0.1", Port: pgtest.FreePort(t),
		Roles: Roles{
			Superuser:   Credentials{Username: "postgres", Password: "su:per's"},
			Replication: Credentials{Username: "repl", Password: `re\pl:"x`},
			Rewind:      Credentials{Username: "rewinder", Password: "re wind"},
		},
	}
	for _, c := range change {
		c(&opt)
	}
	s, err := New(opt, zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return &node{Server: s, t: t}
}

func (n *node) source() Source {
	return Source{Name: n.opt.Name, Host: "127.0.0.1", Port: strconv.Itoa(n.Options().Port)}
}

func (n *node) dsn() string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user=postgres password='su:per\\'s' dbname=postgres sslmode=disable",
		n.Options().Port)
}

func (n *node) sql(sql string) string {
	n.t.Helper()
	out, err := pgtest.Query(n.t.Context(), n.dsn(), sql)
	if err != nil {
		n.t.Fatalf("%s on %s: %v", sql, n.opt.Name, err)
	}
	return out
}

// parameters returns the settings for a small, fast server.
func (n *node) parameters() map[string]string {
	return map[string]string{
		"unix_socket_directories": filepath.Dir(n.opt.DataDir), "fsync": "off", "shared_buffers": "16MB",
		"max_connections": "30", "min_wal_size": "32MB", "max_wal_size": "128MB", "log_statement": "all",
	}
}

func (n *node) configure(spec ConfigSpec) Changed {
	n.t.Helper()
	if spec.Parameters == nil {
		spec.Parameters = n.parameters()
	}
	spec.HBA = testHBA
	ch, err := n.Config.WriteConfig(spec)
	if err != nil {
		n.t.Fatal(err)
	}
	return ch
}

// standby is like configure, but also writes standby.signal, which is normally the fencer's job.
func (n *node) standby(spec ConfigSpec) {
	n.t.Helper()
	spec.Standby = true
	n.configure(spec)
	n.must(n.Config.WriteStandbySignal())
}

// launch starts the server and waits until it can be observed.
func (n *node) launch() Observation {
	n.t.Helper()
	bin, args, env := n.Config.StartArgs()
	n.pm = pgtest.Launch(n.t, bin, args, env)
	pgtest.Wait(n.t, n.opt.Name+" accepts connections", func() (bool, string) {
		r, err := n.Status.Ready(n.t.Context())
		return r == Accepting, fmt.Sprint(r, err)
	})
	return n.observe()
}

func (n *node) observe() Observation {
	n.t.Helper()
	o, err := n.Status.Observe(n.t.Context())
	if err != nil {
		n.t.Fatal(err)
	}
	return o
}

// observerPID returns the backend PID of the persistent session. pg_stat_activity may still list pgha's other sessions
// while they exit.
func (n *node) observerPID() int {
	n.t.Helper()
	n.observe()
	return int(n.Status.obs.conn.PgConn().PID())
}

func (n *node) waitFor(what string, ok func(Observation) bool) Observation {
	n.t.Helper()
	var o Observation
	pgtest.Wait(n.t, n.opt.Name+": "+what, func() (bool, string) {
		var err error
		o, err = n.Status.Observe(n.t.Context())
		return err == nil && ok(o), fmt.Sprintf("%+v %v", o, err)
	})
	return o
}

func (n *node) promote() {
	n.t.Helper()
	n.sql("SELECT pg_promote()")
	n.waitFor("primary", func(o Observation) bool { return o.Role == pgstate.RolePrimary })
}

// initDB creates a cluster and marks the bootstrap as complete.
func (n *node) initDB(options ...Option) {
	n.t.Helper()
	n.must(n.Bootstrap.InitDB(n.t.Context(), options, nil))
	n.must(n.Bootstrap.FinishInit())
}

// newPrimary creates and starts a primary with its roles.
func newPrimary(t *testing.T, name string, change ...func(*Options)) *node {
	t.Helper()
	n := newNode(t, name, change...)
	n.initDB(Option{Name: "wal-segsize", Value: "1"}, Option{Name: "locale", Value: "C"})
	n.configure(ConfigSpec{})
	n.launch()
	if err := n.Bootstrap.PostBootstrap(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	return n
}

// newStandby clones a running server and starts the clone as its standby.
func newStandby(t *testing.T, name string, from *node, change ...func(*Options)) *node {
	t.Helper()
	n := newNode(t, name, change...)
	if err := n.Cloner.BaseBackup(t.Context(), from.source(), BackupOptions{}, nil); err != nil {
		t.Fatal(err)
	}
	n.follow(from)
	return n
}

// follow configures a stopped server as a standby of another, and starts it.
func (n *node) follow(from *node) {
	n.t.Helper()
	src := from.source()
	n.standby(ConfigSpec{Upstream: &src})
	n.launch()
}

func (n *node) waitStreaming(from *node) Observation {
	n.t.Helper()
	want := from.observe().FlushLSN
	return n.waitFor("streams", func(o Observation) bool {
		return o.WalReceiver != nil && o.WalReceiver.Status == "streaming" && o.ReplayLSN >= want
	})
}

func (n *node) divergence(from *node) Divergence {
	n.t.Helper()
	d, err := n.Rewinder.Divergence(n.t.Context(), from.source())
	if err != nil {
		n.t.Fatalf("%+v: %v", d, err)
	}
	return d
}

func wantVerdict(t *testing.T, d Divergence, want Verdict) {
	t.Helper()
	if d.Verdict != want {
		t.Fatalf("verdict %s, want %s: %+v", d.Verdict, want, d)
	}
}

// A former primary must rejoin, with and without a rewind, and lose only the transactions that the verdict reported.
// The steps form one test because each depends on the previous one.
func TestRejoin_FormerPrimaryStreamsOrRewinds(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	o := a.observe()
	if o.Role != pgstate.RolePrimary || o.Timeline != 1 || o.SystemID == 0 || o.WriteLSN == 0 || o.Version < 120000 {
		t.Fatalf("primary observed as %+v", o)
	}
	a.sql("CREATE TABLE t (id int primary key, v text)")
	a.sql("INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(1, 1000) i")

	b := newStandby(t, "b", a)
	ob := b.waitStreaming(a)
	if ob.Role != pgstate.RoleStandby || ob.Timeline != 1 || ob.SystemID != o.SystemID ||
		ob.WalReceiver.Port != a.Options().Port {
		t.Fatalf("standby observed as %+v", ob)
	}
	pgtest.Wait(t, "the primary reports its standby", func() (bool, string) {
		o := a.observe()
		return len(o.Replication) == 1 && o.Replication[0].ApplicationName == "b" &&
			o.Replication[0].State == "streaming", fmt.Sprintf("%+v", o.Replication)
	})
	if d := b.divergence(a); d.Verdict != VerdictStreamable || d.Proven != pgstate.Yes {
		t.Fatalf("%+v", d)
	}

	// Clean switchover: a shuts down after sending all WAL, b is promoted, and a follows without a rewind.
	a.pm.Stop()
	c, err := a.Data.Control()
	if err != nil || c.State != wal.ShutDown {
		t.Fatalf("%+v, %v", c, err)
	}
	end, err := a.WAL.ShutdownCheckpointEnd(c)
	if err != nil {
		t.Fatal(err)
	}
	b.waitFor("has the shutdown checkpoint", func(o Observation) bool { return o.ReplayLSN >= end })
	b.promote()
	d := a.divergence(b)
	wantVerdict(t, d, VerdictStreamable)
	if d.Proven != pgstate.Yes || d.LocalLSN != end || d.ForkLSN != end || d.SourceTimeline != 2 {
		t.Fatalf("switch point not at the end of the shutdown checkpoint %s: %+v", end, d)
	}
	a.follow(b)
	if o := a.waitStreaming(b); o.Timeline != 2 {
		t.Fatalf("timeline %d after the switch", o.Timeline)
	}

	// Failover with lost transactions: a is disconnected and promoted while b keeps writing.
	frozen := a.configure(ConfigSpec{Standby: true, Frozen: true})
	if !frozen.Files || frozen.RestartNeeded {
		t.Fatalf("freezing: %+v", frozen)
	}
	a.pm.Reload()
	a.waitFor("froze", func(o Observation) bool { return o.WalReceiver == nil && o.PrimaryConnInfo == "" })
	for i := range 5 {
		b.sql(fmt.Sprintf("INSERT INTO t VALUES (%d, 'lost')", 2000+i))
	}
	a.promote()
	a.sql("INSERT INTO t VALUES (3000, 'kept')")
	lost := b.divergence(a)
	wantVerdict(t, lost, VerdictNeedsRewind)
	if lost.LostTransactions != 5 || lost.LostBytes <= 0 {
		t.Fatalf("running server: %d transactions in %d bytes, want 5: %+v", lost.LostTransactions, lost.LostBytes, lost)
	}
	b.pm.Crash()
	lost = b.divergence(a)
	wantVerdict(t, lost, VerdictNeedsRewind)
	if lost.LostTransactions != 5 {
		t.Fatalf("crashed server: %d transactions, want 5: %+v", lost.LostTransactions, lost)
	}
	b.checkSavedWAL(lost, 5)
	a.rewinds(b)
}

// rewinds rewinds the crashed former primary b and makes it follow n.
func (n *node) rewinds(b *node) {
	t := n.t
	t.Helper()
	if err := n.Checkpoint(t.Context()); err != nil { // otherwise pg_rewind would see the old timeline in pg_control
		t.Fatal(err)
	}
	hba, err := os.ReadFile(b.Data.Path("pg_hba.conf"))
	if err != nil {
		t.Fatal(err)
	}
	own := string(hba) + "# local to b\n"
	if err := os.WriteFile(b.Data.Path("pg_hba.conf"), []byte(own), 0o600); err != nil {
		t.Fatal(err)
	}
	// Simulate a power loss while b was a standby. The crash recovery before the rewind must cope with standby.signal
	// and with a PID that has been reused.
	if err := b.Config.WriteStandbySignal(); err != nil {
		t.Fatal(err)
	}
	pid, err := os.ReadFile(n.Data.Path("postmaster.pid"))
	if err != nil {
		t.Fatal(err)
	}
	number, _, _ := strings.Cut(string(pid), "\n")
	if err := os.WriteFile(b.Data.Path("postmaster.pid"), []byte(number+"\n"+b.opt.DataDir+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.sql("SELECT pg_switch_wal()") // as archive_timeout does on an idle server
	done, err := b.Rewinder.Rewind(t.Context(), n.source(), RewindOptions{}, nil)
	if err != nil || !done {
		t.Fatalf("%t, %v", done, err)
	}
	if got, _ := os.ReadFile(b.Data.Path("pg_hba.conf")); string(got) != own {
		t.Fatalf("pg_hba.conf came from the source:\n%s", got)
	}
	if st, err := b.Data.State(); st != datadir.Cluster || err != nil {
		t.Fatalf("after the rewind: %s, %v", st, err)
	}
	b.follow(n)
	b.waitStreaming(n)
	if got := b.sql("SELECT count(*) FILTER (WHERE v = 'lost') || '/' || count(*) FILTER (WHERE v = 'kept') FROM t"); got != "0/1" {
		t.Fatalf("lost/kept rows after the rewind: %s", got)
	}
	wantVerdict(t, b.divergence(n), VerdictStreamable)
}

func TestBaseBackup_ClassifiesFailures(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	for _, tc := range []struct {
		name   string
		change func(*Options)
		src    Source
		want   proc.FailureKind
	}{
		{"wrong password", func(o *Options) { o.Replication.Password = "wrong" }, a.source(), proc.FailurePassword},
		{"no password", func(o *Options) { o.Replication.Password = "" }, a.source(), proc.FailurePassword},
		{"connection refused", func(*Options) {}, Source{Name: "x", Host: "127.0.0.1", Port: "1"}, proc.FailureUnreachable},
		{"role without replication", func(o *Options) { o.Replication = o.Rewind }, a.source(), proc.FailureNotAllowed},
		{"invalid slot name", func(*Options) {}, Source{Host: "127.0.0.1", Port: a.source().Port, Slot: "NoSuch"}, proc.FailureSlot},
	} {
		t.Run(tc.name, func(t *testing.T) {
			b := newNode(t, "b", tc.change)
			err := b.Cloner.BaseBackup(t.Context(), tc.src, BackupOptions{}, nil)
			var h *proc.ExitError
			if !errors.As(err, &h) || h.Kind != tc.want || h.Hint == "" {
				t.Fatalf("got %v (%+v), want %s", err, h, tc.want)
			}
			if strings.Contains(err.Error(), "wrong\n") || strings.Contains(err.Error(), "re wind") {
				t.Errorf("the password is in the message: %v", err)
			}
			if st, err := b.Data.State(); st == datadir.Cluster || err != nil {
				t.Errorf("after a failed clone: %s, %v", st, err)
			}
		})
	}
}

func TestBaseBackup_CanBeRetriedAfterInterruption(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE big AS SELECT i, repeat('y', 500) AS v FROM generate_series(1, 40000) i")
	b := newNode(t, "b")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var total int64
	err := b.Cloner.BaseBackup(ctx, a.source(), BackupOptions{Options: []Option{{Name: "max-rate", Value: "2M"}}},
		func(done, all int64) {
			if total = all; done > 1<<20 {
				cancel()
			}
		})
	if !errors.Is(err, context.Canceled) || total < 20<<20 {
		t.Fatalf("%v, total %d", err, total)
	}
	if st, err := b.Data.State(); st != datadir.Partial || err != nil {
		t.Fatalf("%s, %v", st, err)
	}
	b.wantLeftover(t, true)
	if err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil); !errors.Is(err, datadir.ErrWrongState) {
		t.Fatalf("cloning into a partial directory: got %v, want ErrWrongState", err)
	}
	path, err := b.Data.Preserve("clone failed")
	if err != nil || !strings.HasSuffix(path, "-clone-failed") {
		t.Fatalf("%s, %v", path, err)
	}
	if st, err := b.Data.State(); st != datadir.Missing || err != nil {
		t.Fatalf("%s, %v", st, err)
	}
	if err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil); err != nil {
		t.Fatal(err)
	}
	if st, err := b.Data.State(); st != datadir.Cluster || err != nil {
		t.Fatalf("%s, %v", st, err)
	}
	b.follow(a)
	b.waitStreaming(a)
}

// filesOf returns a Server for inspecting an existing data directory.
func filesOf(t *testing.T, dataDir string) *Server {
	t.Helper()
	n := newNode(t, "files", func(o *Options) {
		o.DataDir, o.StateDir = dataDir, filepath.Join(filepath.Dir(dataDir), "files.pgha")
	})
	return n.Server
}
