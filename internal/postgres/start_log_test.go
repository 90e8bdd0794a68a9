package postgres

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// With logging_collector on, stderr only points to the log file that has the cause.
func TestStartLog_FindsCauseWithAndWithoutCollector(t *testing.T) {
	t.Parallel()
	for _, collector := range []string{"off", "on"} {
		t.Run("logging_collector "+collector, func(t *testing.T) {
			t.Parallel()
			n := newPrimary(t, "a")
			n.pm.Crash()
			set := n.parameters()
			set["logging_collector"] = collector
			n.configure(ConfigSpec{Parameters: set})
			if err := os.RemoveAll(n.Data.Path("pg_wal")); err != nil {
				t.Fatal(err)
			}
			pgtest.MakeFiles(t, n.opt.DataDir, "pg_wal/archive_status/")
			for _, dir := range []string{"pg_wal", "pg_wal/archive_status"} {
				pgtest.Chown(t, n.Data.Path(dir))
			}
			stderr := filepath.Join(filepath.Dir(n.opt.DataDir), "stderr.log")
			logs := n.Processes.MarkLogs(stderr)
			bin, args, env := n.Config.StartArgs()
			pm := pgtest.Launch(t, bin, args, env)
			<-pm.Done()
			if err := os.WriteFile(stderr, []byte(pm.Log()), 0o600); err != nil {
				t.Fatal(err)
			}
			// The collector briefly outlives the postmaster.
			pgtest.Wait(t, "the failure names the checkpoint", func() (bool, string) {
				err := logs.Failure()
				return err.Class == ClassOther && strings.Contains(err.Error(), "checkpoint"), err.Error()
			})
			// The error must not be attributed to the next start.
			if err := n.Processes.MarkLogs(stderr).Failure(); strings.Contains(err.Error(), "checkpoint") {
				t.Errorf("output of an earlier start was used: %v", err)
			}
			if err := n.startIsolated(); err == nil || err.Class != ClassData {
				t.Errorf("isolated start: got %+v, want ClassData", err)
			}
		})
	}
}

// startIsolated runs an isolated start to its end.
func (n *node) startIsolated() *StartError {
	bin, args, env := n.Config.StartArgs()
	pm := pgtest.Launch(n.t, bin, append(args, n.WAL.PrepareIsolatedStart(n.t.Context(), false)...), env)
	<-pm.Done()
	return isolatedFailure(pm.Log(), "")
}

func TestIsolatedStart_EndsWithSoundData(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	a.sql("CREATE TABLE kept ()")
	b.waitStreaming(a)
	for name, n := range map[string]*node{"standby": b, "former primary": a} {
		defer func() {
			n.must(n.Data.WriteFile(n.Data.Path("standby.signal"), nil, 0o600))
			if err := n.startIsolated(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}()
		n.pm.Crash()
	}
}

// Rejected client connections are not the cause of an exit.
func TestStartFailure_NamesCause(t *testing.T) {
	t.Parallel()
	err := startFailure(`LOG:  entering standby mode
FATAL:  the database system is starting up
FATAL:  directory "/ssd/fast" does not exist
HINT:  Create this directory for the tablespace before restarting the server.
LOG:  terminating any other active server processes
FATAL:  the database system is in recovery mode
FATAL:  the database system is in recovery mode
`, "see the log")
	if !strings.Contains(err.Error(), `"/ssd/fast" does not exist`) || strings.Contains(err.Error(), "recovery mode") {
		t.Error(err)
	}
	err = startFailure(`LOG:  Bonjour is not supported by this build
FATAL:  configuration file "/data/postgresql.conf" contains errors
`, "see the log")
	if !strings.Contains(err.Error(), "Bonjour is not supported") {
		t.Error(err)
	}
}

// Detecting unusable data depends on the server's messages, which may be localized.
func TestForceEnglish_OnlyForLocalizedOutput(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	set := n.parameters()
	set["lc_messages"] = "C.UTF-8"
	language := func(want string) {
		t.Helper()
		n.configure(ConfigSpec{Parameters: set})
		b, err := os.ReadFile(filepath.Join(n.opt.ConfigDir, "postgresql.conf"))
		if err != nil || !strings.Contains(string(b), "lc_messages = '"+want+"'") {
			t.Errorf("want %s, got %v:\n%s", want, err, b)
		}
	}
	language("C.UTF-8")
	if n.Config.ForceEnglish(startFailure("FATAL:  directory is missing\nLOG:  database system is shut down", "")) ||
		n.Config.ForceEnglish(nil) {
		t.Error("ForceEnglish returned true for English output")
	}
	if !n.Config.ForceEnglish(startFailure("FATAL:  konnte keinen gültigen Checkpoint-Datensatz finden\nLOG: "+
		" Datenbanksystem ist heruntergefahren", "")) {
		t.Error("ForceEnglish returned false for German output")
	}
	language("C")
	n.Config.RestoreLanguage()
	language("C.UTF-8")
}

func TestLastCrash_FindsCauseInLog(t *testing.T) {
	t.Parallel()
	const (
		begin   = "2026-12-22 10:00:00 UTC [7] LOG:  starting PostgreSQL 15.18 on x86_64\n"
		ready   = "2026-12-22 10:00:01 UTC [7] LOG:  database system is ready to accept read-only connections\n"
		login   = "2026-12-22 10:00:02 UTC [50] FATAL:  password authentication failed for user \"x\"\n"
		page    = "2026-12-22 10:00:03 UTC [9] FATAL:  invalid page in block 3 of relation base/5/16384\n"
		startup = "2026-12-22 10:00:03 UTC [7] LOG:  startup process (PID 9) exited with exit code 1\n"
		killed  = "2026-12-22 10:00:04 UTC [7] LOG:  server process (PID 51) was terminated by signal 9: Killed\n"
		others  = "2026-12-22 10:00:04 UTC [7] LOG:  terminating any other active server processes\n"
		asked   = "2026-12-22 10:00:05 UTC [7] LOG:  received fast shutdown request\n" +
			"2026-12-22 10:00:05 UTC [7] LOG:  background worker \"logical replication launcher\" (PID 12) exited with exit code 1\n"
	)
	for _, c := range []struct {
		name, log string
		runs      bool
		want      string
	}{
		{
			name: "damage", log: begin + ready + login + page + startup + others,
			want: "FATAL:  invalid page in block 3 of relation base/5/16384; startup process exited with exit code 1",
		},
		{name: "killed, PostgreSQL 18", log: begin + ready + strings.Replace(killed, "server process", "client backend",
			1), want: "client backend was terminated by signal 9: Killed"},
		{name: "killed", log: begin + ready + login + killed + others, want: "server process was terminated by signal 9: Killed"},
		{name: "failed start", log: begin + page + startup},
		{name: "requested shutdown", log: begin + ready + login + asked},
		{name: "crash before the last start", log: begin + ready + killed + begin + ready + asked},
		{name: "recovered, then stopped", log: begin + ready + killed + ready + asked},
		{name: "recovered", log: begin + ready + killed + ready, runs: true, want: "server process was terminated by signal 9: Killed"},
		{
			name: "csv", log: `10:00,,,9,,a.1,2,,10:00,1/0,0,FATAL,XX001,"invalid page",,` + "\n" + `10:00,,,7,,a.2,3,,10:00,,0,LOG,00000,"startup process (PID 9) exited with exit code 1",,` + "\n",
			want: "FATAL:  invalid page; startup process exited with exit code 1",
		},
		{
			name: "json", log: `{"pid":9,"error_severity":"FATAL","message":"invalid page"}` + "\n" +
				`{"pid":7,"error_severity":"LOG","message":"startup process (PID 9) exited with exit code 1"}` + "\n",
			want: "FATAL:  invalid page; startup process exited with exit code 1",
		},
	} {
		if got := lastCrash(c.log, c.runs); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestFatalLines_EveryLogFormat(t *testing.T) {
	for _, line := range []string{
		`10:00 [9] FATAL:  invalid file "a", line 2`,
		`10:00,,,9,,a.1,2,,10:00,1/0,0,FATAL,XX001,"invalid file ""a"", line 2","detail",`,
		`{"pid":9,"error_severity":"FATAL","state_code":"XX001","message":"invalid file \"a\", line 2","detail":"x"}`,
	} {
		if got := fatalLines(line + "\nlater\nlast\n"); got != `FATAL:  invalid file "a", line 2` {
			t.Errorf("%s: got %s", line, got)
		}
	}
}

// A tablespace is created on the primary in a directory that does not exist on the standby.
func TestPrepareIsolatedStart_CreatesTablespaceDir(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	b.pm.Stop()
	space := filepath.Join(pgtest.Dir(t), "fast", "ssd")
	pgtest.Run(t, "mkdir", "-p", space)
	a.sql("CREATE TABLESPACE fast LOCATION '" + space + "'")
	pgtest.Run(t, "mv", filepath.Dir(space), filepath.Dir(space)+".of-a") // both servers share one file system in this test
	bin, args, env := b.Config.StartArgs()
	failed := pgtest.Launch(t, bin, args, env)
	<-failed.Done()
	err := startFailure(failed.Log(), "")
	if !strings.Contains(err.Error(), "create the directory") || err.Class != ClassOther {
		t.Errorf("got %v", err)
	}
	if b.WAL.PrepareIsolatedStart(t.Context(), false) != nil {
		t.Fatalf("no directory was created for: %v", err)
	}
	if cred := pgtest.Credential(t); cred != nil { // in production the agent runs as that user
		n := func(path string) { b.must(os.Chown(path, int(cred.Uid), int(cred.Gid))) }
		n(filepath.Dir(space))
		n(space)
	}
	b.launch()
	b.waitStreaming(a)
}
