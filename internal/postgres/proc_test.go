package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	logobserver "go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestHelperIsStoppedWithAllItsChildren(t *testing.T) {
	s := newNode(t, "n").Server
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var pids []string
	// The shell ignores SIGTERM; its child does not see the terminal at all.
	_, err := s.run(ctx, helper{
		Name: "stubborn", Path: "/bin/sh",
		Args: []string{"-c", "sleep 1000 & echo $! $$; exec sleep 1000"},
		OnLine: func(line string) {
			pids = strings.Fields(line)
			cancel()
		},
	})
	if !errors.Is(err, context.Canceled) || len(pids) != 2 {
		t.Fatalf("%v, %v", err, pids)
	}
	for _, p := range pids {
		pid, err := strconv.Atoi(p)
		if err != nil {
			t.Fatal(err)
		}
		pgtest.Wait(t, "process "+p+" is gone", func() (bool, string) {
			b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) || strings.Contains(string(b), ") Z "), string(b)
		})
	}
}

func TestHelperThatIgnoresSIGTERMIsKilled(t *testing.T) {
	t.Parallel()
	s := newNode(t, "n").Server
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	begun := time.Now()
	_, err := s.run(ctx, helper{
		Name: "stubborn", Path: "/bin/sh", Args: []string{"-c", "trap '' TERM; echo ready; while :; do sleep 1; done"},
		OnLine: func(string) { cancel() },
	})
	if took := time.Since(begun); !errors.Is(err, context.Canceled) || took > 3*stopGrace {
		t.Fatalf("%v after %s", err, took)
	}
}

func TestScriptsAreGivenWhatTheServiceWasAndMayLeaveSomethingRunning(t *testing.T) {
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
	said := func() (words string) {
		for _, e := range logs.FilterField(zap.String("script", "on_start")).All() {
			words += e.ContextMap()["output"].(string) + "\n"
		}
		return words
	}
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	if want := here + "\n.main.C.UTF-8 primary\n"; !strings.HasSuffix(said(), want) || os.Geteuid() == 0 && !strings.HasPrefix(said(), "postgres\n") {
		t.Errorf("said %q, want %q at its end", said(), want)
	}
	pgtest.Run(t, "/bin/sh", "-c", "echo done > "+script+".go")
	pgtest.Wait(t, "what the script left goes on", func() (bool, string) {
		b, _ := os.ReadFile(script + ".left")
		return string(b) == "done\n" && strings.HasSuffix(said(), "lives\n"), string(b) + said()
	})
}

func TestHelperFailureKeepsTheLastOutput(t *testing.T) {
	s := newNode(t, "n").Server
	_, err := s.run(t.Context(), helper{Name: "loud", Path: "/bin/sh", Args: []string{"-c", "seq 1 100000; echo 'No space left on device' >&2; exit 3"}})
	var h *HelperError
	if !errors.As(err, &h) || h.Kind != FailureDiskFull || h.Status != "exit status 3" || len(h.Output) > outputTail || !strings.Contains(h.Error(), "No space left") {
		t.Errorf("%v", err)
	}
	if _, err := s.run(t.Context(), helper{Name: "missing", Path: "/nonexistent/x"}); err == nil || !strings.Contains(err.Error(), "missing") {
		t.Errorf("%v", err)
	}
}

func TestAHelperThatSaysNothingIsGivenUp(t *testing.T) {
	s := newNode(t, "n").Server
	const most = time.Second
	talks := "for i in 1 2 3 4 5 6 7 8 9 10 11 12; do echo $i/12 kB; sleep 0.1; done"
	if out, err := s.run(t.Context(), helper{Name: "talks", Path: "/bin/sh", Args: []string{"-c", talks}, Silence: most}); err != nil {
		t.Errorf("%s, %v", out, err)
	}
	_, err := s.run(t.Context(), helper{Name: "hangs", Path: "/bin/sh", Args: []string{"-c", "echo 1/6 kB; sleep 600"}, Silence: most})
	if Classify(err) != ProblemPeer || !strings.Contains(err.Error(), "no progress for 1s") {
		t.Errorf("%v", err)
	}
}

func TestCommandsAreSplitAsAShellWould(t *testing.T) {
	for in, want := range map[string][]string{
		`/a/b c`:                {"/a/b", "c"},
		`  'a b' "c \" d" e\ f`: {"a b", `c " d`, "e f"},
		`a "" ''`:               {"a", "", ""},
		`"\n" '\n'`:             {`\n`, `\n`},
		`a"b"'c'`:               {"abc"},
	} {
		got, err := splitCommand(in)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %v; want %q", in, got, err, want)
		}
	}
	for _, bad := range []string{"", "  ", `"a`, `'`} {
		if got, err := splitCommand(bad); err == nil {
			t.Errorf("%q: %q", bad, got)
		}
	}
}

func TestProgressLinesAreRead(t *testing.T) {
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
