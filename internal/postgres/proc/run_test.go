package proc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func newRunner(t *testing.T) Runner {
	t.Helper()
	return Runner{Credential: pgtest.Credential(t), Log: zaptest.NewLogger(t)}
}

func TestRun_CancelStopsProcessGroup(t *testing.T) {
	r := newRunner(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var pids []string
	// The background child must be stopped together with the shell.
	_, err := r.Run(ctx, Cmd{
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
		pgtest.Wait(t, "process "+p+" has exited", func() (bool, string) {
			b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) || strings.Contains(string(b), ") Z "), string(b)
		})
	}
}

func TestRun_KillsProgramThatIgnoresSIGTERM(t *testing.T) {
	t.Parallel()
	r := newRunner(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	start := time.Now()
	_, err := r.Run(ctx, Cmd{
		Name: "stubborn", Path: "/bin/sh", Args: []string{"-c", "trap '' TERM; echo ready; while :; do sleep 1; done"},
		OnLine: func(string) { cancel() },
	})
	if took := time.Since(start); !errors.Is(err, context.Canceled) || took > 3*stopGrace {
		t.Fatalf("%v after %s", err, took)
	}
}

func TestRun_FailureKeepsOutputTail(t *testing.T) {
	r := newRunner(t)
	_, err := r.Run(t.Context(), Cmd{
		Name: "loud", Path: "/bin/sh", Args: []string{"-c", "seq 1 100000; echo 'No space left on device' >&2; exit 3"},
	})
	var h *ExitError
	if !errors.As(err, &h) || h.Kind != FailureDiskFull || h.Status != "exit status 3" || len(h.Output) > OutputTail ||
		!strings.Contains(h.Error(), "No space left") {
		t.Errorf("%v", err)
	}
	if _, err := r.Run(t.Context(), Cmd{Name: "missing", Path: "/nonexistent/x"}); err == nil ||
		!strings.Contains(err.Error(), "missing") {
		t.Errorf("%v", err)
	}
}

func TestSplitCommand_FollowsShellQuoting(t *testing.T) {
	for in, want := range map[string][]string{
		`/a/b c`:                {"/a/b", "c"},
		`  'a b' "c \" d" e\ f`: {"a b", `c " d`, "e f"},
		`a "" ''`:               {"a", "", ""},
		`"\n" '\n'`:             {`\n`, `\n`},
		`a"b"'c'`:               {"abc"},
	} {
		got, err := SplitCommand(in)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %v; want %q", in, got, err, want)
		}
	}
	for _, bad := range []string{"", "  ", `"a`, `'`} {
		if got, err := SplitCommand(bad); err == nil {
			t.Errorf("%q: %q", bad, got)
		}
	}
}
