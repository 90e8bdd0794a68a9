package daemon

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// pgFixture is a fixture with a real cluster owned by the user postgres.
type pgFixture struct {
	*fixture
	cred *syscall.Credential
}

func newPGFixture(t *testing.T, conf string, extra ...string) *pgFixture {
	t.Helper()
	u, err := user.Lookup("postgres")
	must(t, err)
	uid, err := strconv.Atoi(u.Uid)
	must(t, err)
	gid, err := strconv.Atoi(u.Gid)
	must(t, err)
	b := &pgFixture{fixture: newFixture(t, extra...), cred: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	must(t, os.RemoveAll(b.data))
	b.runAs(uid, gid)
	b.asPostgres("initdb", "-D", b.data, "-A", "trust", "-N", "--wal-segsize=1")
	settings := fmt.Sprintf("listen_addresses=''\nunix_socket_directories='%s'\nshared_buffers=16MB\n%s\n", b.root, conf)
	f, err := os.OpenFile(filepath.Join(b.data, "postgresql.conf"), os.O_APPEND|os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteString(settings)
	must(t, errors.Join(err, f.Close()))
	return b
}

// asPostgres runs a PostgreSQL program and returns its output.
func (b *pgFixture) asPostgres(program string, args ...string) string {
	b.t.Helper()
	cmd := exec.CommandContext(b.t.Context(), filepath.Join(pgtest.BinDir(b.t), program), args...)
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: b.cred}
	out, err := cmd.CombinedOutput()
	if err != nil {
		b.t.Fatalf("%s: %v\n%s", program, err, out)
	}
	return string(out)
}

func (b *pgFixture) start(c *fencer.Client, primary bool, arm uint64) int {
	b.t.Helper()
	bin := filepath.Join(pgtest.Installed(b.t), "postgres")
	pid, err := c.Start(b.ctx(), fencer.StartSpec{
		Bin: bin, Args: []string{bin, "-D", b.data},
		Env:     []string{"LC_ALL=C", "PGHA_TEST_ROOT=" + b.root},
		LogFile: filepath.Join(b.run, "server.log"), Primary: primary, Arm: arm,
	})
	must(b.t, err)
	b.wait("PostgreSQL responds", func() (bool, string) {
		conn, err := b.dial()
		if err != nil {
			return false, err.Error()
		}
		defer conn.close()
		row, err := conn.query("select pg_is_in_recovery()")
		return err == nil && row == strconv.FormatBool(!primary)[:1], fmt.Sprintf("recovery %q, %v", row, err)
	})
	return pid
}

// pgConn is a minimal protocol client that allows exact timing of responses.
type pgConn struct{ net.Conn }

func (b *pgFixture) dial() (pgConn, error) {
	conn, err := net.Dial("unix", filepath.Join(b.root, ".s.PGSQL.5432"))
	if err != nil {
		return pgConn{}, err
	}
	c := pgConn{conn}
	params := "user\x00postgres\x00database\x00postgres\x00\x00"
	head := binary.BigEndian.AppendUint32(nil, uint32(8+len(params)))
	head = binary.BigEndian.AppendUint32(head, 3<<16)
	if _, err = c.Write(append(head, params...)); err == nil {
		_, err = c.untilReady()
	}
	if err != nil {
		c.close()
		return pgConn{}, err
	}
	return c, nil
}

func (c pgConn) close() { _ = c.Conn.Close() }

// query runs one statement and returns the first column of its last row.
func (c pgConn) query(sql string) (string, error) {
	msg := binary.BigEndian.AppendUint32([]byte{'Q'}, uint32(4+len(sql)+1))
	if _, err := c.Write(append(append(msg, sql...), 0)); err != nil {
		return "", err
	}
	return c.untilReady()
}

func (c pgConn) untilReady() (value string, err error) {
	for {
		head := make([]byte, 5)
		if _, e := io.ReadFull(c, head); e != nil {
			return "", e
		}
		body := make([]byte, binary.BigEndian.Uint32(head[1:])-4)
		if _, e := io.ReadFull(c, body); e != nil {
			return "", e
		}
		switch head[0] {
		case 'E':
			err = fmt.Errorf("server: %q", body)
		case 'D':
			if n := binary.BigEndian.Uint32(body[2:]); n != 1<<32-1 {
				value = string(body[6 : 6+n])
			}
		case 'Z':
			return value, err
		}
		if head[0] == 'E' && strings.Contains(string(body), "FATAL") {
			return "", err
		}
	}
}

func (b *pgFixture) exec(sql string) string {
	b.t.Helper()
	conn, err := b.dial()
	must(b.t, err)
	defer conn.close()
	v, err := conn.query(sql)
	must(b.t, err)
	return v
}

// writers starts n clients that commit continuously until their connection breaks. Each reports when it sent its last
// acknowledged statement. The time of the response would mostly measure the machine's load.
func (b *pgFixture) writers(n int) <-chan time.Duration {
	b.t.Helper()
	last := make(chan time.Duration, n)
	for range n {
		conn, err := b.dial()
		must(b.t, err)
		go func() {
			defer conn.close()
			at := time.Duration(0)
			for {
				sent := fencer.Now()
				if _, err := conn.query("insert into t values (1)"); err != nil {
					last <- at
					return
				}
				at = sent
			}
		}()
	}
	return last
}

func TestPostgres_NoCommitAfterDown(t *testing.T) {
	t.Parallel()
	for _, mode := range [][]string{nil, {"--scan-only"}} {
		t.Run("extra "+joinStrings(mode), func(t *testing.T) {
			b := newPGFixture(t, "", mode...)
			c, _ := b.connect()
			b.arm(c, 1, time.Minute)
			b.start(c, true, 1)
			b.exec("create table t (a int)")
			last := b.writers(8)
			until := b.arm(c, 2, time.Second)
			fenced := b.expect(c, fencer.EventFenced)
			exited := b.expect(c, fencer.EventExited)
			down := b.expect(c, fencer.EventDown)
			if left := b.serverProcesses(); len(left) > 0 {
				t.Errorf("alive after Down: %v", left)
			}
			newest := time.Duration(0)
			for range 8 {
				newest = max(newest, <-last)
			}
			t.Logf("%s: fenced %s, postmaster exited %s, down %s, last acknowledged statement sent %s after the "+
				"deadline",
				b.state(c).KillMethod, fenced.At-until, exited.At-until, down.At-until, newest-until)
			if newest < until-500*time.Millisecond {
				t.Error("invalid test: the writers were not writing")
			}
			if newest > down.At {
				t.Errorf("a statement sent %s after EventDown was acknowledged", newest-down.At)
			}
		})
	}
}

func TestPostgres_OrphanBackendIsKilled(t *testing.T) {
	t.Parallel()
	for _, mode := range [][]string{nil, {"--scan-only"}} {
		t.Run("extra "+joinStrings(mode), func(t *testing.T) {
			b := newPGFixture(t, "", mode...)
			c, _ := b.connect()
			b.arm(c, 1, time.Minute)
			pid := b.start(c, true, 1)
			conn, err := b.dial()
			must(t, err)
			defer conn.close()
			_, err = conn.query("create table t (a int)")
			must(t, err)
			backend, err := conn.query("select pg_backend_pid()")
			must(t, err)
			busy := make(chan error, 1)
			go func() {
				_, err := conn.query("do $$ begin loop insert into t values (1); commit; end loop; end $$")
				busy <- err
			}()
			b.wait("backend is busy", func() (bool, string) {
				n := b.exec("select count(*) from t")
				return len(n) > 1, n
			})
			signalPid(t, pid, syscall.SIGKILL)
			b.expect(c, fencer.EventExited)
			_, err = c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/true", Args: []string{"true"}, Primary: true, Arm: 1})
			if !errors.Is(err, fencer.ErrBusy) && !errors.Is(err, fencer.ErrRunning) && err != nil {
				t.Errorf("start right after the exit: %v", err)
			}
			b.expect(c, fencer.EventDown)
			n, err := strconv.Atoi(backend)
			must(t, err)
			if alive(n) {
				t.Error("the busy backend is alive after EventDown")
			}
			t.Log("the busy backend ended with:", <-busy)
		})
	}
}

func TestPostgres_Promote(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	c, _ := b.connect()
	pid := b.start(c, false, 0)
	wantErr(t, c.Promote(b.ctx(), 1), fencer.ErrArmMismatch)
	b.arm(c, 1, time.Minute)
	must(t, c.Promote(b.ctx(), 1))
	b.wait("promotion", func() (bool, string) {
		v := b.exec("select pg_is_in_recovery()")
		return v == "f", v
	})
	wantErr(t, c.Disarm(b.ctx(), 1), fencer.ErrWritable)
	must(t, c.Signal(b.ctx(), syscall.SIGHUP))
	if err := c.Signal(b.ctx(), syscall.SIGUSR1); err == nil {
		t.Error("the agent was allowed to send SIGUSR1")
	}
	must(t, c.Stop(b.ctx(), fencer.Fast))
	e := b.expect(c, fencer.EventExited)
	if e.Pid != pid || !e.Status.Known || e.Status.Code != 0 || e.Status.Signal != 0 {
		t.Errorf("unexpected event %+v", e)
	}
	b.expect(c, fencer.EventDown)
	must(t, c.Disarm(b.ctx(), 1))
	if out := b.asPostgres("pg_controldata", b.data); !strings.Contains(out, "shut down\n") {
		t.Errorf("not a clean shutdown: %s", out)
	}
}

func TestPostgres_ManualPromotionIsKilled(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	c, _ := b.connect()
	b.start(c, false, 0)
	must(t, os.WriteFile(filepath.Join(b.root, "unused"), nil, 0o600))
	b.asPostgres("pg_ctl", "promote", "-D", b.data, "--no-wait")
	seen := b.expect(c, fencer.EventObserved)
	killed := b.expect(c, fencer.EventKilled)
	b.expect(c, fencer.EventDown)
	if grace := killed.At - seen.At; grace < 900*time.Millisecond || grace > 5*time.Second {
		t.Errorf("killed %s after it was seen, want about 1 s", grace)
	}
	if left := b.serverProcesses(); len(left) > 0 {
		t.Errorf("alive after Down: %v", left)
	}
}

// Many operators run pg_ctl restart, especially in pause mode. Such a server must not count as down.
func TestPostgres_StartedManually(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	c, _ := b.connect()
	restart := func() {
		t.Helper()
		// A server that starts before EventDown is killed together with the remains of the old one.
		b.asPostgres("pg_ctl", "stop", "-D", b.data, "-w", "-m", "fast")
		b.expect(c, fencer.EventDown)
		b.asPostgres("pg_ctl", "start", "-D", b.data, "-w", "-l", filepath.Join(b.root, "manual.log"))
		if st, err := c.State(b.ctx()); err != nil || st.Postmaster != 0 {
			t.Fatalf("invalid test: the fencer already tracks process %d (%v)", st.Postmaster, err)
		}
	}
	known := func() {
		t.Helper()
		if st, err := c.State(b.ctx()); err != nil || !alive(st.Postmaster) || !st.Adopted {
			t.Errorf("the server was not adopted: %+v, %v", st, err)
		}
	}
	b.arm(c, 1, time.Minute)
	b.start(c, true, 1)
	restart()
	wantErr(t, c.Disarm(b.ctx(), 1), fencer.ErrWritable)
	known()
	restart()
	_, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "postgres", Args: []string{"postgres"}, Primary: true, Arm: 1})
	wantErr(t, err, fencer.ErrRunning)
	known()
	restart()
	must(t, c.Adopt(b.ctx()))
	known()

	// Without a token, it is killed soon.
	must(t, c.Stop(b.ctx(), fencer.Fast))
	b.expect(c, fencer.EventDown)
	must(t, c.Disarm(b.ctx(), 1))
	b.asPostgres("pg_ctl", "start", "-D", b.data, "-w", "-l", filepath.Join(b.root, "manual.log"))
	must(t, c.Adopt(b.ctx()))
	found := fencer.Now()
	if killed := b.expect(c, fencer.EventKilled); killed.At-found > 5*time.Second {
		t.Errorf("killed %s after it was found, want about 1 s", killed.At-found)
	}
	b.expect(c, fencer.EventDown)
}

// If the fencer recorded the shell as the executable, every shell in the data directory would count as a server
// process.
func TestPostgres_WrapperScript(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	c, _ := b.connect()
	bin := filepath.Join(pgtest.Installed(t), "postgres")
	_, err := c.Start(b.ctx(), fencer.StartSpec{
		Bin: "/bin/sh", Args: []string{"sh", "-c", `sleep 0.2; exec "$0" -D "$1"`, bin, b.data},
		Env:     []string{"LC_ALL=C", "PGHA_TEST_ROOT=" + b.root},
		LogFile: filepath.Join(b.run, "server.log"),
	})
	must(t, err)
	var want syscall.Stat_t
	must(t, syscall.Stat(bin, &want))
	b.wait("the real executable is recorded", func() (bool, string) {
		text, err := os.ReadFile(filepath.Join(b.run, sys.StateName))
		return strings.Contains(string(text), fmt.Sprintf(`"exe_ino":%d`, want.Ino)), fmt.Sprintf("%s %v", text, err)
	})
}

func TestPostgres_CrashedPrimaryAsStandby(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "", "--unarmed-grace", "50ms")
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	b.start(c, true, 1)
	b.exec("create table t (a int)")
	must(t, c.Kill(b.ctx()))
	must(t, c.Disarm(b.ctx(), 1))
	ctl, err := readControl(b.data)
	must(t, err)
	if !ctl.production {
		t.Fatal("invalid test: pg_control is not \"in production\" after the crash")
	}
	must(t, os.WriteFile(filepath.Join(b.data, promoteFile), nil, 0o600))
	must(t, os.Chown(filepath.Join(b.data, promoteFile), int(b.cred.Uid), int(b.cred.Gid)))
	pid := b.start(c, false, 0)
	sys.Sleep(time.Second)
	if !alive(pid) || b.exec("select pg_is_in_recovery()") != "t" {
		t.Fatal("the standby was killed, or promoted by an old request")
	}
}

func TestPostgres_ControlStateMatches(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	c, _ := b.connect()
	check := func(want string, production bool) {
		t.Helper()
		out := b.asPostgres("pg_controldata", b.data)
		ctl, err := readControl(b.data)
		must(t, err)
		if !strings.Contains(out, want+"\n") || ctl.production != production {
			t.Errorf("production %v, want %v and %q in:\n%s", ctl.production, production, want, out)
		}
	}
	check("shut down", false)
	b.arm(c, 1, time.Minute)
	b.start(c, true, 1)
	check("in production", true)
	must(t, c.Stop(b.ctx(), fencer.Fast))
	b.expect(c, fencer.EventDown)
	b.start(c, false, 0)
	check("in archive recovery", false)
	must(t, c.Stop(b.ctx(), fencer.Immediate))
	b.expect(c, fencer.EventDown)
}

func TestPostgres_StalePidFile(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	other := exec.CommandContext(t.Context(), "/bin/sleep", "1000")
	other.Dir = "/"
	other.SysProcAttr = &syscall.SysProcAttr{Credential: b.cred}
	must(t, other.Start())
	t.Cleanup(func() { _ = other.Process.Kill(); _ = other.Wait() })
	path := filepath.Join(b.data, "postmaster.pid")
	must(t, os.WriteFile(path, fmt.Appendf(nil, "%d\n%s\n%d\n5432\n", other.Process.Pid, b.data, time.Now().Unix()), 0o600))
	must(t, os.Chown(path, int(b.cred.Uid), int(b.cred.Gid)))
	c, st := b.connect()
	if st.Postmaster != 0 {
		t.Fatalf("a foreign process was adopted: %+v", st)
	}
	b.start(c, false, 0)
	must(t, c.Kill(b.ctx()))
	if !alive(other.Process.Pid) {
		t.Error("a foreign process was killed")
	}
}

// A power failure left the file empty. PostgreSQL refuses to start in that case.
func TestPostgres_EmptyPidFile(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	path := filepath.Join(b.data, "postmaster.pid")
	must(t, os.WriteFile(path, nil, 0o600))
	must(t, os.Chown(path, int(b.cred.Uid), int(b.cred.Gid)))
	long := time.Now().Add(-time.Minute)
	must(t, os.Chtimes(path, long, long))
	c, _ := b.connect()
	b.start(c, false, 0)
}

func TestPostgres_ArchiveCommandIsKilled(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "archive_mode=on\narchive_command='cd / && exec sleep 1000'", "--scan-only")
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	b.start(c, true, 1)
	b.exec("create table t (a int)")
	b.exec("select pg_switch_wal()")
	command := 0
	b.wait("archive_command runs", func() (bool, string) {
		for _, pid := range b.serverProcesses() {
			cmd, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.HasPrefix(string(cmd), "sleep") {
				command = pid
			}
		}
		return command != 0, join(b.serverProcesses())
	})
	must(t, c.Kill(b.ctx()))
	if alive(command) {
		t.Error("archive_command is alive after Kill")
	}
}

func TestPostgres_AdoptedFromOtherManager(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	must(t, os.WriteFile(filepath.Join(b.data, standbySignal), nil, 0o600))
	must(t, os.Chown(filepath.Join(b.data, standbySignal), int(b.cred.Uid), int(b.cred.Gid)))
	b.asPostgres("pg_ctl", "start", "-D", b.data, "-w", "-l", filepath.Join(b.root, "manual.log"))
	c, st := b.connect()
	if st.Postmaster == 0 || !st.Adopted || st.KillMethod != "scan" {
		t.Fatalf("unexpected state %+v", st)
	}
	b.arm(c, 1, time.Minute)
	must(t, c.Disarm(b.ctx(), 1)) // in recovery, and standby.signal exists
	until := b.arm(c, 2, 500*time.Millisecond)
	b.expect(c, fencer.EventFenced)
	down := b.expect(c, fencer.EventDown)
	t.Logf("down %s after the deadline", down.At-until)
	if left := cwdProcesses(b.data); len(left) > 0 {
		t.Errorf("alive after Down: %v", left)
	}
}

func TestPostgres_UnprivilegedFencer(t *testing.T) {
	t.Parallel()
	b := newPGFixture(t, "")
	must(t, os.Chmod(b.root, 0o755))
	copied := filepath.Join(b.root, "pgha-agent")
	self, err := os.Executable()
	must(t, err)
	content, err := os.ReadFile(self)
	must(t, err)
	must(t, pgtest.WriteProgram(copied, content))
	cmd := exec.CommandContext(t.Context(), copied, fencer.CommandLine(b.opts)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: b.cred}
	cmd.Stderr = os.Stderr
	cmd.Dir = "/"
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	b.wait("fencer listens", func() (bool, string) {
		_, err := os.Stat(filepath.Join(b.run, sys.SocketName))
		return err == nil, fmt.Sprint(err)
	})
	c, st := b.connect()
	if st.PID != cmd.Process.Pid {
		t.Fatalf("another fencer: %+v", st)
	}
	t.Logf("priority %s, kill method %s, problems %q", st.Priority, st.KillMethod, st.Problems)
	b.arm(c, 1, time.Minute)
	b.start(c, true, 1)
	until := b.arm(c, 2, 500*time.Millisecond)
	fenced := b.expect(c, fencer.EventFenced)
	down := b.expect(c, fencer.EventDown)
	t.Logf("fenced %s, down %s after the deadline", fenced.At-until, down.At-until)
	if left := b.serverProcesses(); len(left) > 0 {
		t.Errorf("alive after Down: %v", left)
	}
}

// In a container no process has CAP_SYS_PTRACE.
func TestScan_WorksWithoutPtrace(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "setpriv", "--bounding-set=-sys_ptrace", "--inh-caps=-sys_ptrace",
		os.Args[0], "-test.run=^TestPostgres_(Adopted|Archive|StartedManually)", "-test.v")
	out, err := cmd.CombinedOutput()
	if err != nil || strings.Count(string(out), "--- PASS: TestPostgres") < 3 {
		t.Errorf("%v\n%s", err, out)
	}
}
