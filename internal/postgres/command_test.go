package postgres

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	logobserver "go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestRunCommand_InheritsEnvironmentAndKeepsBackgroundJobs(t *testing.T) {
	dir := pgtest.Dir(t)
	core, logs := logobserver.New(zapcore.InfoLevel)
	n := newNode(t, "n")
	s, err := New(n.Options(), zap.New(core))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	t.Setenv("PGHOST", "elsewhere")
	t.Setenv("PGBACKREST_STANZA", "main")
	t.Setenv("LC_ALL", "C.UTF-8")
	script := filepath.Join(dir, "script")
	text := `#!/bin/sh
id -un; pwd; echo "$PGHOST.$PGBACKREST_STANZA.$LC_ALL $1"
(read line < "$0.go"; echo lives; echo "$line" > "$0.left") &
`
	if err := pgtest.WriteProgram(script, []byte(text)); err != nil {
		t.Fatal(err)
	}
	pgtest.Run(t, "mkfifo", script+".go")
	if err := s.RunCommand(t.Context(), "on_start", script, "primary"); err != nil {
		t.Fatal(err)
	}
	logged := func() (words string) {
		for _, e := range logs.FilterField(zap.String("script", "on_start")).All() {
			words += e.ContextMap()["output"].(string) + "\n"
		}
		return words
	}
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	if want := here + "\n.main.C.UTF-8 primary\n"; !strings.HasSuffix(logged(), want) ||
		os.Geteuid() == 0 && !strings.HasPrefix(logged(), "postgres\n") {
		t.Errorf("output %q, want suffix %q", logged(), want)
	}
	pgtest.Run(t, "/bin/sh", "-c", "echo done > "+script+".go")
	pgtest.Wait(t, "the script's background job has finished", func() (bool, string) {
		b, _ := os.ReadFile(script + ".left")
		return string(b) == "done\n" && strings.HasSuffix(logged(), "lives\n"), string(b) + logged()
	})
}

func TestClassify_IdleTimeoutIsPeerFailure(t *testing.T) {
	s := newNode(t, "n").Server
	const limit = time.Second
	talks := "for i in 1 2 3 4 5 6 7 8 9 10 11 12; do echo $i/12 kB; sleep 0.1; done"
	if out, err := s.runner.Run(t.Context(), proc.Cmd{
		Name: "talks", Path: "/bin/sh", Args: []string{"-c", talks}, IdleTimeout: limit,
	}); err != nil {
		t.Errorf("%s, %v", out, err)
	}
	_, err := s.runner.Run(t.Context(), proc.Cmd{
		Name: "hangs", Path: "/bin/sh", Args: []string{"-c", "echo 1/6 kB; sleep 600"}, IdleTimeout: limit,
	})
	if Classify(err) != ClassPeer || !strings.Contains(err.Error(), "no progress for 1s") {
		t.Errorf("%v", err)
	}
}

func TestReportProgress_ParsesLines(t *testing.T) {
	var done, total int64
	p := func(d, t int64) { done, total = d, t }
	reportProgress("  22536/1234567 kB (1%), 0/1 tablespace", p)
	if done != 22536<<10 || total != 1234567<<10 {
		t.Errorf("%d %d", done, total)
	}
	reportProgress("waiting for checkpoint", p)
	reportProgress("1/x kB", p)
	reportProgress("1/2 kB", nil)
	if done != 22536<<10 {
		t.Errorf("%d", done)
	}
}
