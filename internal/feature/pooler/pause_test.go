package pooler

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

const testPassword = `pass "word'`

// startPgBouncer runs a PgBouncer without a server, and returns its console.
func startPgBouncer(t *testing.T, databases string) *console {
	t.Helper()
	dir, err := os.MkdirTemp("", "pgha-pooler-")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	must(t, os.Chmod(dir, 0o755))
	address := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: pgtest.FreePort(t)}
	ini := fmt.Sprintf("[databases]\n%s\n[pgbouncer]\nlisten_addr = %s\nlisten_port = %d\nunix_socket_dir =\n"+
		"auth_type = scram-sha-256\nauth_file = %s/users\nadmin_users = pgha_pooler\npool_mode = transaction\n"+
		"ignore_startup_parameters = options\n", databases, address.IP, address.Port, dir)
	must(t, os.WriteFile(filepath.Join(dir, "ini"), []byte(ini), 0o644))
	must(t, os.WriteFile(filepath.Join(dir, "users"), []byte(`"pgha_pooler" "pass ""word'"`+"\n"+`"reader" "x"`+"\n"), 0o644))
	cmd := exec.Command("/usr/sbin/pgbouncer", filepath.Join(dir, "ini"))
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if os.Geteuid() == 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: 65534, Gid: 65534}
	}
	must(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	c := &console{endpoint: endpoint{Address: address.String(), User: config.DefaultPoolerUser, Password: testPassword}}
	t.Cleanup(c.close)
	for until := time.Now().Add(time.Minute); c.connect(t.Context()) != nil; wait.Sleep(t.Context(), busyInterval) {
		if time.Now().After(until) {
			t.Fatal(c.connect(t.Context()))
		}
	}
	return c
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, c *console, command string) []row {
	t.Helper()
	rows, err := c.query(t.Context(), command)
	must(t, err)
	return rows
}

// paused returns "all", or the names of the paused databases.
func paused(t *testing.T, c *console) string {
	t.Helper()
	if _, err := c.query(t.Context(), "PAUSE pgbouncer"); rejected(err, "already") {
		return "all"
	}
	var names []string
	for _, db := range run(t, c, "SHOW DATABASES") {
		if db["paused"] == "1" {
			names = append(names, db["name"])
		}
	}
	return strings.Join(names, " ")
}

func managerOf(s config.Poolers, addresses ...string) *Manager {
	s.Addresses = addresses
	if !s.Password.IsSet() {
		s.Password = config.NewSecret(testPassword)
	}
	m := NewManager(Options{Settings: func() config.Poolers { return s }, Log: zap.NewNop()})
	m.startResumer = func(resumerJob) error { return nil }
	return m
}

const wildcard = "* = host=127.0.0.1 port=1"

func TestPause_LeavesOtherPausesAlone(t *testing.T) {
	for name, c := range map[string]struct {
		databases             []string
		before, during, after string
	}{
		"nothing paused":        {during: "all"},
		"all paused":            {before: "PAUSE", during: "all", after: "all"},
		"some of the databases": {databases: []string{"a", `b "x`}, during: `a b "x`},
	} {
		t.Run(name, func(t *testing.T) {
			pooler := startPgBouncer(t, wildcard)
			if c.before != "" {
				run(t, pooler, c.before)
			}
			// The second address names the same PgBouncer.
			pause, err := managerOf(config.Poolers{Databases: c.databases}, pooler.Address, pooler.Address).Pause(t.Context(), PauseOptions{})
			must(t, err)
			during := paused(t, pooler)
			must(t, pause.Resume(t.Context()))
			settings, err := pooler.settings(t.Context())
			must(t, err)
			if after := paused(t, pooler); during != c.during || after != c.after || entries(settings)[0] != "options" {
				t.Errorf("paused %q and then %q, with the list %q", during, after, entries(settings))
			}
		})
	}
}

func TestResume_SucceedsUnlessStillPaused(t *testing.T) {
	pooler := startPgBouncer(t, "a = host=h\nb = host=h")
	must(t, pooler.resume(t.Context(), nil))
	run(t, pooler, "PAUSE b")
	if must(t, pooler.resume(t.Context(), []string{"a", "removed", "b"})); paused(t, pooler) != "" {
		t.Errorf("%q is still paused", paused(t, pooler))
	}
	for pause, databases := range map[string][]string{"PAUSE": nil, "PAUSE b": {"a", "b"}} {
		run(t, pooler, pause)
		must(t, pooler.set(t.Context(), "stats_users", "reader"))
		reader := &console{endpoint: endpoint{Address: pooler.Address, User: "reader", Password: "x"}}
		if err := reader.resume(t.Context(), databases); err == nil {
			t.Errorf("after %s, a RESUME that was denied counts as a success", pause)
		}
		reader.close()
		must(t, pooler.resume(t.Context(), databases))
	}
}

func TestStatus_ShowsPauseOfWholePooler(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	whilePaused := StatePaused
	if strings.HasPrefix(run(t, pooler, "SHOW VERSION")[0]["version"], "PgBouncer 1.18.") {
		whilePaused = StateRunning // see docs/how-to/pooling.md
	}
	for _, step := range [][2]string{{"PAUSE", whilePaused}, {"RESUME", StateRunning}} {
		run(t, pooler, step[0])
		if got := managerOf(config.Poolers{}, pooler.Address).Status(t.Context())[0]; got.State != step[1] {
			t.Errorf("after %s: %+v", step[0], got)
		}
	}
}

func TestSettings_FollowVersion(t *testing.T) {
	for _, c := range []struct{ version, set, want, failure string }{
		{version: "PgBouncer 1.20.1\nlibevent 2.1.12-stable\n"},
		{version: "PgBouncer 1.21.0\n", want: "200"},
		{version: "PgBouncer 2.0\n", want: "200"},
		{version: "PgBouncer 1.26.1\n", set: "0", want: "0"},
		{version: "another format"},
		{version: "another format", set: "50", want: "50"},
		{version: "PgBouncer 1.18.0\n", set: "50", failure: "1.21 or later, found PgBouncer 1.18.0;"},
	} {
		config := minimalConfig(t)
		config.Version = c.version
		if c.set != "" {
			config.Settings = []string{preparedSetting + "=" + c.set}
		}
		settings, err := config.settings()
		if got := settings[authDatabaseSetting]; (got != "") != (versionNumber(c.version) >= 121) {
			t.Errorf("%+v: passwords are looked up in %q", c, got)
		}
		if settings[preparedSetting] != c.want || (err == nil) != (c.failure == "") || !strings.Contains(fmt.Sprint(err), c.failure) {
			t.Errorf("%+v: got %v, %v", c, settings, err)
		}
	}
}

func TestPause_BadInputPausesNothing(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	for want, m := range map[string]*Manager{
		"pooler 127.0.0.1:1: could not log in to the console: connect: connection refused": managerOf(
			config.Poolers{}, pooler.Address, "127.0.0.1:1"),
		"authentication failed; check pgha.poolers.user":  managerOf(config.Poolers{Password: config.NewSecret("x")}, pooler.Address),
		"could not reach the primary through 127.0.0.1:1": managerOf(config.Poolers{Route: "127.0.0.1:1"}, pooler.Address),
		"at most 250 characters":                          managerOf(config.Poolers{Databases: []string{strings.Repeat("x", 250)}}, pooler.Address),
	} {
		if _, err := m.Pause(t.Context(), PauseOptions{}); err == nil || !strings.Contains(err.Error(), want) || paused(t, pooler) != "" {
			t.Errorf("got %v with %q paused, want %q", err, paused(t, pooler), want)
		}
	}
	pause, err := managerOf(config.Poolers{}, "127.0.0.1:1", pooler.Address).Pause(t.Context(), PauseOptions{BestEffort: true})
	if must(t, err); paused(t, pooler) != "all" {
		t.Error("a shutdown must pause the poolers that it can reach")
	}
	must(t, pause.Resume(t.Context()))
}

func TestSelectDatabases_SkipsSessionModeAndOtherPauses(t *testing.T) {
	pooler := startPgBouncer(t, "a = host=h\nb = host=h pool_mode=session\nc = host=h")
	run(t, pooler, "PAUSE c")
	target := &target{console: console{endpoint: pooler.endpoint}}
	defer target.close()
	if must(t, target.inspect(t.Context(), config.Poolers{})); target.whole || !slices.Equal(target.pausable, []string{"a"}) {
		t.Errorf("whole: %t, pausable: %q", target.whole, target.pausable)
	}
}

func TestSelectDatabases_ReconnectsOnlySessionsInUse(t *testing.T) {
	target := &target{
		settings: row{"pool_mode": "transaction"},
		databases: []row{
			{"name": "a", "current_connections": "1"},
			{"name": "b", "current_connections": "1"},
			{"name": "c", "pool_mode": sessionMode},
		},
		pools: []row{{"database": "b", "pool_mode": sessionMode}},
	}
	target.selectDatabases(nil)
	if !slices.Equal(target.pausable, []string{"a"}) || !slices.Equal(target.sessions, []string{"b"}) {
		t.Errorf("pausable: %q, sessions: %q", target.pausable, target.sessions)
	}
}

func TestStatus_ChecksLengthOfMarker(t *testing.T) {
	pooler := startPgBouncer(t, wildcard+"\ns = host=h pool_mode=session")
	var names []string
	for i := range 20 {
		names = append(names, "invented"+strconv.Itoa(i))
	}
	must(t, pooler.reconnect(t.Context(), names)) // adds them to the list of databases
	if n := len(run(t, pooler, "SHOW DATABASES")); n < len(names) {
		t.Fatalf("only %d databases are listed", n)
	}
	if got := managerOf(config.Poolers{}, pooler.Address).Status(t.Context())[0]; got.State != StateRunning {
		t.Errorf("with unused databases: %+v", got)
	}
	got := managerOf(config.Poolers{Databases: names}, pooler.Address).Status(t.Context())[0]
	if got.State != StateUnavailable || !strings.Contains(got.Problems[0].Remedy, "fewer databases") {
		t.Errorf("with too many configured databases: %+v", got)
	}
}

func TestPause_InterruptedBeforeSendingResumesNothing(t *testing.T) {
	for _, bestEffort := range []bool{false, true} {
		pooler := startPgBouncer(t, wildcard)
		run(t, pooler, "PAUSE")
		ctx, cancel := context.WithCancel(t.Context())
		m := managerOf(config.Poolers{}, pooler.Address)
		m.startResumer = func(resumerJob) error { cancel(); return nil }
		if pause, err := m.Pause(ctx, PauseOptions{BestEffort: bestEffort}); err == nil {
			must(t, pause.Resume(t.Context()))
		}
		now, err := pooler.marker(t.Context())
		if must(t, err); now.State != done || paused(t, pooler) != "all" {
			t.Errorf("best effort %t: the marker is %s, and %q is paused", bestEffort, now, paused(t, pooler))
		}
	}
}

func TestResumer_DeniedProbeEndsTheWait(t *testing.T) {
	for code, want := range map[string]bool{"28000": true, "28P01": true, "57P03": false} {
		k := newResumer(&console{}, nil, zap.NewNop())
		k.probe = func(context.Context) error { return briefError{&pgconn.PgError{Code: code}} }
		first := k.routeReady(t.Context())
		k.denied = k.denied.Add(-deniedGrace)
		if later := k.routeReady(t.Context()); first || later != want {
			t.Errorf("%s: ready is %t and then %t", code, first, later)
		}
	}
}

func TestDropStale_YieldsToPause(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	must(t, pooler.mark(t.Context(), marker{ID: "1", State: held, Left: time.Hour}))
	s := &Supervisor{local: pooler.endpoint, route: endpoint{Address: "127.0.0.1:1"}, log: zap.NewNop()}
	start := time.Now()
	if err := s.dropStale(t.Context(), pooler, start); time.Since(start) >= staleTimeout {
		t.Errorf("it ran until its timeout: %v", err)
	}
}

func TestDialConsole_DiscardsUnsentData(t *testing.T) {
	conn, err := dialConsole(t.Context(), "tcp", startPgBouncer(t, wildcard).Address)
	must(t, err)
	defer func() { _ = conn.Close() }()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) {
		timeout, _ := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT)
		linger, _ := unix.GetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER)
		if timeout == 0 || timeout >= int(defaultLease.Milliseconds()) || *linger != (unix.Linger{Onoff: 1}) {
			t.Errorf("user timeout %d ms, linger %+v", timeout, linger)
		}
	}))
}

func TestResumer_EndsEveryPause(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	down := errors.New("no primary")
	for name, c := range map[string]struct {
		state state
		age   time.Duration // of the marker
		route error
		want  outcome
	}{
		"held":                            {state: held},
		"held by a dead agent":            {state: held, age: time.Minute, want: abandoned},
		"held by a dead agent, no server": {state: held, age: time.Minute, route: down},
		"released":                        {state: released, want: completed},
		"released, no server":             {state: released, route: down},
		"at its limit, no server":         {state: held, age: time.Hour, route: down, want: expired},
	} {
		k := newResumer(pooler, nil, zap.NewNop())
		k.probe, k.lease = func(context.Context) error { return c.route }, time.Minute
		must(t, pooler.mark(t.Context(), marker{ID: "1", State: c.state, Left: time.Hour}))
		run(t, pooler, "PAUSE")
		_, err := k.observe(t.Context())
		must(t, err)
		run(t, pooler, "RELOAD") // removes the marker
		k.changed = k.changed.Add(-c.age)
		if got, err := k.step(t.Context()); err != nil || got != c.want || (paused(t, pooler) == "") != (c.want != "") {
			t.Errorf("%s: got %q and %v with %q paused, want %q", name, got, err, paused(t, pooler), c.want)
		}
		must(t, pooler.resume(t.Context(), nil))
	}
}

// PgBouncer ends a pause when a console client sends a cancel request, as the driver does after a timeout.
func TestConsole_SendsNoCancelRequest(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	run(t, pooler, "PAUSE")
	if err := pooler.conn.CancelRequest(t.Context()); err == nil || paused(t, pooler) != "all" {
		t.Errorf("the cancel request returned %v, and %q is paused", err, paused(t, pooler))
	}
}

func TestConfig_RejectsBadInput(t *testing.T) {
	for want, change := range map[string]func(*Config){
		"":                      func(c *Config) { c.Settings = []string{"default_pool_size = 5"} },
		"--server":              func(c *Config) { c.Server = "db:5000 user=postgres" },
		"--listen":              func(c *Config) { c.Listen = "6432" },
		"--pool-mode":           func(c *Config) { c.PoolMode = "fast" },
		"password":              func(c *Config) { c.Password = "a\nb" },
		"expected name=value":   func(c *Config) { c.Settings = []string{"a=1\nadmin_users=x"} },
		"pgha sets admin_users": func(c *Config) { c.Settings = []string{"admin_users=x"} },
	} {
		c := Config{Server: "[::1]:5000", Listen: ":6432", PoolMode: "session", Password: "x", MaxServers: 8}
		change(&c)
		if _, err := c.settings(); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestPause_RestoresSuspendedTimeouts(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *Pause, *console){
		"by the holder": func(t *testing.T, p *Pause, _ *console) { t.Helper(); p.abort(t.Context()) },
		"after the holder has died": func(t *testing.T, p *Pause, c *console) {
			t.Helper()
			p.paused[0].stopRenewal()
			closeAll(p.all)
			k := &resumer{console: c, probe: func(context.Context) error { return nil }, log: zap.NewNop()}
			_, err := k.step(t.Context())
			must(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startPgBouncer(t, wildcard)
			must(t, c.set(t.Context(), markerSetting, supervisedEntry)) // so that no route is needed
			must(t, c.set(t.Context(), "query_timeout", "2.5"))
			expect := func(want ...string) {
				t.Helper()
				settings, err := c.settings(t.Context())
				if got := timeoutsIn(settings); err != nil || !slices.Equal(got, want) {
					t.Fatalf("got the timeouts %q, want %q: %v", got, want, err)
				}
			}
			p, err := managerOf(config.Poolers{}, c.Address).Pause(t.Context(), PauseOptions{Limit: time.Hour, SuspendTimeouts: true})
			must(t, err)
			expect("", "", "", "", "")
			end(t, p, c)
			expect("120", "60", "2.5", "", "")
		})
	}
}
