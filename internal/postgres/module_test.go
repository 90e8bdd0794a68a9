package postgres

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

const codeQueryCanceled = "57014"

// buildModule compiles the module into a new directory.
func buildModule(t *testing.T, flags string) string {
	t.Helper()
	path := filepath.Join(pgtest.Dir(t), ModuleName)
	cmd := exec.CommandContext(t.Context(), "../../cmd/pgha-module/build.sh", path)
	cmd.Env = append(os.Environ(), "CFLAGS=-Werror "+flags)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("could not build the module: %v\n%s", err, out)
	}
	return path
}

func withModule(path string) func(*Options) {
	return func(o *Options) { o.ModulePaths = []string{path} }
}

// moduleClient is a session of an application.
type moduleClient struct {
	*pgx.Conn
	n        *node
	pid      int
	warnings atomic.Int64
}

func (n *node) moduleClient(options string) *moduleClient {
	n.t.Helper()
	c := &moduleClient{n: n}
	cfg, err := pgx.ParseConfig(n.dsn() + " " + options)
	n.must(err)
	cfg.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		if notice.SeverityUnlocalized == "WARNING" {
			c.warnings.Add(1)
		}
	}
	c.Conn, err = pgx.ConnectConfig(n.t.Context(), cfg)
	n.must(err)
	c.pid = int(c.PgConn().PID())
	return c
}

// start sends a statement, and returns when the session has the given wait event.
func (c *moduleClient) start(sql, event string) <-chan error {
	c.n.t.Helper()
	done := make(chan error, 1)
	go func() {
		_, err := c.Exec(context.WithoutCancel(c.n.t.Context()), sql)
		done <- err
	}()
	c.waitEvent(event, done)
	return done
}

func (c *moduleClient) waitEvent(event string, done <-chan error) {
	c.n.t.Helper()
	pgtest.Wait(c.n.t, "the session waits for "+event, func() (bool, string) {
		if len(done) > 0 {
			c.n.t.Fatalf("the statement returned %v with %d warnings, and should wait for %s", <-done,
				c.warnings.Load(), event)
		}
		got := c.n.sql("SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE pid = " + strconv.Itoa(c.pid))
		return got == event, got
	})
}

// cancel sends both kinds of request, and returns when the session has handled them and sleeps again.
func (c *moduleClient) cancel() {
	c.n.t.Helper()
	c.n.must(c.PgConn().CancelRequest(c.n.t.Context()))
	c.n.sql(fmt.Sprintf("SELECT pg_cancel_backend(%d)", c.pid))
	pgtest.Wait(c.n.t, "the session has handled the signal", func() (bool, string) {
		status, err := os.ReadFile(procfs.Path(c.pid, "status"))
		c.n.must(err)
		text := string(status)
		return strings.Contains(text, "ShdPnd:\t0000000000000000") && strings.Contains(text, "State:\tS"), text
	})
}

// blockCommits makes commits wait for a standby that does not exist, or ends that. It runs the agent's canary, which
// must be able to cancel its own commit.
func (n *node) blockCommits(block bool) {
	n.t.Helper()
	set := pgstate.SyncSetting{}
	if block {
		set = pgstate.SyncSetting{Wait: 1, Any: true, Names: []string{"absent"}}
	}
	pgtest.Wait(n.t, "the setting is in effect", func() (bool, string) {
		result, err := n.Sync.SetSync(n.t.Context(), set, n.reload)
		return result.Applied, fmt.Sprint(result.Why, err)
	})
	pgtest.Wait(n.t, "the canary has ended", func() (bool, string) {
		got := n.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		return got == "0", got
	})
}

const moduleSchema = `CREATE TABLE t (i int);
CREATE PROCEDURE commit_and_sleep(seconds int) LANGUAGE plpgsql AS
 'BEGIN INSERT INTO t VALUES (1); COMMIT; PERFORM pg_sleep(seconds); END';
CREATE FUNCTION cancel_self() RETURNS trigger LANGUAGE plpgsql AS
 'BEGIN RETURN CASE WHEN pg_cancel_backend(pg_backend_pid()) THEN NEW END; END';
CREATE FUNCTION sleep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NEW; END';
CREATE TABLE canceling (i int);
CREATE CONSTRAINT TRIGGER c AFTER INSERT ON canceling INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION cancel_self();
CREATE TABLE sleeping (i int);
CREATE CONSTRAINT TRIGGER c AFTER INSERT ON sleeping INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION sleep()`

func newModulePrimary(t *testing.T) *node {
	t.Helper()
	n := newPrimary(t, "n", withModule(buildModule(t, "")))
	p := n.parameters()
	p["max_prepared_transactions"] = "5"
	p["log_min_duration_statement"] = "0" // logging checks for a pending cancel request after the commit
	n.pm.Stop()
	n.configure(ConfigSpec{Parameters: p})
	n.launch()
	n.sql(moduleSchema)
	return n
}

func TestModule_CancelDoesNotEndWaitForStandby(t *testing.T) {
	t.Parallel()
	n := newModulePrimary(t)
	const write, prepare = "BEGIN; INSERT INTO t VALUES (1)", "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION "
	cases := []struct {
		before, sql string
		want        string // SQLSTATE
		client      *moduleClient
		done        <-chan error
	}{
		{sql: "INSERT INTO t VALUES (1)"},
		{before: write, sql: "COMMIT"},
		{before: write, sql: "COMMIT AND CHAIN"},
		{before: write, sql: "PREPARE TRANSACTION 'a'"},
		{before: prepare + "'b'", sql: "COMMIT PREPARED 'b'"},
		{before: prepare + "'c'", sql: "ROLLBACK PREPARED 'c'"},
		{sql: "INSERT INTO canceling VALUES (1)"}, // the request is pending when the commit begins
		{sql: "CALL commit_and_sleep(600)", want: codeQueryCanceled},
		{sql: "DO 'BEGIN INSERT INTO t VALUES (1); COMMIT; PERFORM pg_sleep(600); END'", want: codeQueryCanceled},
	}
	for i := range cases {
		c := &cases[i]
		c.client = n.moduleClient("")
		defer closeConn(c.client.Conn)
		_, err := c.client.Exec(t.Context(), c.before)
		n.must(err)
	}
	n.blockCommits(true)

	without := n.moduleClient("session_preload_libraries=''")
	defer closeConn(without.Conn)
	done := without.start("INSERT INTO t VALUES (1)", "SyncRep")
	n.must(without.PgConn().CancelRequest(t.Context()))
	if err := <-done; err != nil || without.warnings.Load() != 1 {
		t.Fatalf("without the module, a canceled commit returned %v; PostgreSQL may no longer need the module", err)
	}

	for i := range cases {
		c := &cases[i]
		t.Log(c.sql)
		c.done = c.client.start(c.sql, "SyncRep")
		c.client.cancel()
		c.client.waitEvent("SyncRep", c.done)
	}
	terminated := n.moduleClient("")
	defer closeConn(terminated.Conn)
	done = terminated.start("INSERT INTO t VALUES (1)", "SyncRep")
	n.sql(fmt.Sprintf("SELECT pg_terminate_backend(%d)", terminated.pid))
	if <-done == nil {
		t.Error("a terminated session reported success")
	}

	_, err := n.Sync.SetSync(t.Context(), pgstate.SyncSetting{}, n.reload)
	n.must(err)
	for _, c := range cases {
		err := <-c.done
		if sqlState(err) != c.want || c.want == "" && err != nil || c.client.warnings.Load() > 0 {
			t.Errorf("%s: got %v and %d warnings, want SQLSTATE %q", c.sql, err, c.client.warnings.Load(), c.want)
		}
		done := c.client.start("SELECT pg_sleep(600)", "PgSleep")
		c.client.cancel()
		if err := <-done; sqlState(err) != codeQueryCanceled {
			t.Errorf("after %s, a canceled query returned %v", c.sql, err)
		}
	}
}

func TestModule_OtherStatementsRemainCancelable(t *testing.T) {
	t.Parallel()
	n := newModulePrimary(t)
	for _, c := range []struct{ fails, then, sql string }{
		{sql: "INSERT INTO sleeping VALUES (1)"},
		{then: "BEGIN; INSERT INTO sleeping VALUES (1)", sql: "COMMIT"},
		{then: "BEGIN; INSERT INTO sleeping VALUES (1)", sql: "PREPARE TRANSACTION 'a'"},
		{sql: "CALL commit_and_sleep(600)"},
		{fails: "COMMIT PREPARED 'unknown'", sql: "SELECT pg_sleep(600)"},
		{fails: "BEGIN; SAVEPOINT s; COMMIT PREPARED 'a'", then: "ROLLBACK TO s", sql: "SELECT pg_sleep(600)"},
		{fails: "BEGIN; CREATE TEMP TABLE x (); PREPARE TRANSACTION 'a'", sql: "SELECT pg_sleep(600)"},
	} {
		client := n.moduleClient("")
		if _, err := client.Exec(t.Context(), c.fails); (err != nil) != (c.fails != "") {
			t.Fatalf("%s: got %v", c.fails, err)
		}
		_, err := client.Exec(t.Context(), c.then)
		n.must(err)
		done := client.start(c.sql, "PgSleep")
		n.must(client.PgConn().CancelRequest(t.Context()))
		if err := <-done; sqlState(err) != codeQueryCanceled {
			t.Errorf("%+v: got %v", c, err)
		}
		closeConn(client.Conn)
	}

	// A procedure that commits all the time receives most signals during a commit.
	client := n.moduleClient("statement_timeout=50")
	defer closeConn(client.Conn)
	for range 10 {
		_, err := client.Exec(t.Context(), "DO 'BEGIN LOOP INSERT INTO t VALUES (1); COMMIT; END LOOP; END'")
		if sqlState(err) != codeQueryCanceled {
			t.Fatalf("statement_timeout: got %v", err)
		}
	}
}

// newSessionHas reports whether a new session has mapped a file. It fails the test if the login fails.
func (n *node) newSessionHas(file string) bool {
	n.t.Helper()
	return strings.Contains(n.sql("SELECT pg_read_file('/proc/self/maps')"), file)
}

// reconcileModule does what the agent does, and waits for the reload.
func (n *node) reconcileModule() error {
	n.t.Helper()
	changed, err := n.Module.Reconcile(n.t.Context())
	if changed {
		n.reloadAndWait()
	}
	return err
}

func (n *node) reloadAndWait() {
	n.t.Helper()
	before := n.observe().ConfLoadTime
	n.pm.Reload()
	n.waitFor("has reloaded", func(o Observation) bool { return o.ConfLoadTime.After(before) })
}

func TestModule_UnusableFilePreventsNoLogin(t *testing.T) {
	t.Parallel()
	path := buildModule(t, "")
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	foreign := strings.Replace(string(good), "Pg_magic_func", "Pg_other_func", 1)
	future, err := os.ReadFile(buildModule(t, "-DNEWEST_MAJOR=13"))
	if err != nil || os.Remove(path) != nil {
		t.Fatal(err)
	}
	n := newPrimary(t, "n", withModule(path))
	for _, c := range []struct{ content, want string }{
		{"", "no such file"},
		{"not a library", "PostgreSQL could not load"},
		{string(good[:len(good)/4]), "PostgreSQL could not load"}, // it crashes the loader
		{foreign, "missing magic block"},
		{string(future), "does not support"},
	} {
		if c.content != "" {
			n.must(pgtest.WriteProgram(path, []byte(c.content)))
		}
		for range 2 {
			if err := n.reconcileModule(); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
			if n.newSessionHas(ModuleName) {
				t.Errorf("%s: the file is loaded", c.want)
			}
			n.pm.Stop()
			n.configure(ConfigSpec{})
			n.launch()
		}
	}

	// A copied postgresql.conf makes an unknown version load the module.
	client := n.moduleClient("session_preload_libraries=" + path)
	_, err = client.Exec(t.Context(), "CREATE TABLE t ()")
	n.must(err)
	closeConn(client.Conn)

	n.must(pgtest.WriteProgram(path, good))
	if n.must(n.reconcileModule()); !n.newSessionHas(ModuleName) {
		t.Error("the repaired module is not loaded")
	}
}

func TestModule_ServerOutlivesItsFiles(t *testing.T) {
	t.Parallel()
	path := buildModule(t, "")
	n := newPrimary(t, "n", withModule(path))
	n.must(os.Remove(path))
	if n.must(n.reconcileModule()); !n.newSessionHas(ModuleName) {
		t.Error("the module has disappeared with its package")
	}
	copies, _ := filepath.Glob(n.Data.StatePath(ModuleName + ".*"))
	n.must(os.Remove(copies[0]))
	if n.must(n.reconcileModule()); !n.newSessionHas(ModuleName) {
		t.Error("the copy was not restored")
	}
	if newStandby(t, "s", n, withModule(path)).newSessionHas(ModuleName) {
		t.Error("a clone has inherited the module")
	}

	if changed, err := n.Module.Withdraw(); err != nil || !changed {
		t.Fatal(changed, err)
	}
	n.reloadAndWait()
	n.must(os.RemoveAll(n.opt.StateDir))
	for range 2 {
		if n.newSessionHas(ModuleName) {
			t.Error("the withdrawn module is loaded")
		}
		n.pm.Stop()
		n.launch() // with the generated postgresql.conf
	}
}

func TestModule_UsesInstalledFileOnNoexecVolume(t *testing.T) {
	t.Parallel()
	path, state := buildModule(t, ""), pgtest.Dir(t)
	pgtest.MountTmpfs(t, state, "16m")
	n := newPrimary(t, "n", withModule(path), func(o *Options) { o.StateDir = state })
	if !n.newSessionHas(state) {
		t.Error("the copy is not loaded")
	}
	n.must(unix.Mount("", state, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_NOEXEC, ""))
	if n.must(n.reconcileModule()); !n.newSessionHas(path) {
		t.Error("the installed file is not loaded")
	}
}

func TestModule_KeepsLibrariesOfUser(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n", withModule(buildModule(t, "")))
	base, err := os.OpenFile(n.Data.Path("postgresql.base.conf"), os.O_APPEND|os.O_WRONLY, 0)
	n.must(err)
	_, err = base.WriteString("session_preload_libraries = 'auto_explain'\n")
	n.must(err)
	n.must(base.Close())
	if n.must(n.reconcileModule()); !n.newSessionHas("auto_explain") || !n.newSessionHas(ModuleName) {
		t.Error("the list of the original file is not combined with the module")
	}

	p := n.parameters()
	p[sessionPreloadSetting] = "passwordcheck, tcn"
	if changed := n.configure(ConfigSpec{Parameters: p}); changed.RestartNeeded {
		t.Errorf("got %+v", changed)
	}
	n.reloadAndWait()
	for file, want := range map[string]bool{"passwordcheck": true, "tcn.so": true, ModuleName: true, "auto_explain": false} {
		if got := n.newSessionHas(file); got != want {
			t.Errorf("%s is loaded: %t", file, got)
		}
	}
	if found, err := n.Checks.Overridden(t.Context()); err != nil || len(found.Global)+len(found.Unloadable) > 0 {
		t.Errorf("got %+v, %v", found, err)
	}

	running, err := ParseRunning([]byte(n.sql(RunningQuery + "::text")))
	if n.must(err); running.Settings[sessionPreloadSetting] != p[sessionPreloadSetting] {
		t.Errorf("a generated configuration would have %q", running.Settings[sessionPreloadSetting])
	}

	n.blockCommits(true)
	if changed := n.configure(ConfigSpec{Parameters: p, KeepSync: true}); changed.Files {
		t.Errorf("the patched file was written again: %+v", changed)
	}
}

func TestModuleSessions_ReportsSessionsWithoutModule(t *testing.T) {
	t.Parallel()
	path := buildModule(t, "")
	n := newPrimary(t, "n", withModule(path+".late"))
	sessions := NewModuleSessions(n.Server)
	expect := func(want string) {
		t.Helper()
		pgtest.Wait(t, "the report has "+want, func() (bool, string) {
			found, err := sessions.Problems(t.Context())
			got := fmt.Sprintf("%+v %v", found, err)
			return strings.Contains(got, want), got
		})
	}
	const none = "[] <nil>"
	old := n.moduleClient("")
	n.must(os.Rename(path, path+".late"))
	n.must(n.reconcileModule())
	defer closeConn(n.moduleClient("").Conn)
	expect(fmt.Sprintf("in 1 session (PID %d)", old.pid))
	closeConn(old.Conn)
	expect(none)

	n.sql("ALTER DATABASE template1 SET session_preload_libraries = auto_explain")
	overridden := n.moduleClient("dbname=template1")
	expect(fmt.Sprintf("in 1 session (PID %d)", overridden.pid))
	closeConn(overridden.Conn)
	expect(none)

	n.sql("ALTER SYSTEM SET session_preload_libraries = auto_explain")
	expect("ALTER SYSTEM has set")
}
