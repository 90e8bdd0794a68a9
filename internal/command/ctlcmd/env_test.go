package ctlcmd

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
)

func TestWatch_ContinuesAfterErrors(t *testing.T) {
	e, stdout, _ := offline()
	e.stdoutTTY = true
	calls := 0
	ctx, cancel := context.WithCancel(t.Context())
	var waited []time.Duration
	e.sleep = func(ctx context.Context, d time.Duration) error {
		waited = append(waited, d)
		if calls == 3 {
			cancel()
		}
		return ctx.Err()
	}
	a := &app{env: e}
	err := a.repeat(ctx, watchOptions{every2: true}, func(_ context.Context, w io.Writer) error {
		if calls++; calls == 2 {
			return errors.New("store unavailable")
		}
		_, err := io.WriteString(w, "table\n")
		return err
	})
	if err != nil {
		t.Fatalf("got %v, want no error after an interrupt", err)
	}
	want := clearScreen + "table\n" + clearScreen + "pghactl: error: store unavailable\n" + clearScreen + "table\n"
	if stdout.String() != want {
		t.Errorf("got %q, want %q", stdout.String(), want)
	}
	if len(waited) != 3 || waited[0] != 2*time.Second {
		t.Errorf("waited %v, want 2s three times", waited)
	}
	if got := (&watchOptions{seconds: 0.5}).interval(); got != 500*time.Millisecond {
		t.Errorf("-w 0.5: got interval %v", got)
	}
}

func TestShowElapsed_ErasesLineWhenStopped(t *testing.T) {
	var b bytes.Buffer
	clock := newFakeClock()
	drawn := make(chan struct{}, 1)
	e := &env{
		stderr: &b, stderrTTY: true, now: clock.Now,
		sleep: func(ctx context.Context, _ time.Duration) error {
			select {
			case drawn <- struct{}{}:
			default:
			}
			clock.Advance(time.Second)
			<-ctx.Done()
			return ctx.Err()
		},
	}
	stop := showElapsed(e, "switchover")
	<-drawn
	stop()
	if want := "\r\x1b[Kswitchover: 0s\r\x1b[K"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}

func TestRunEditor_UsesEditorVariableWithArguments(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte("ttl: 10\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	getenv := func(string) string { return "sed -i s/10/20/" }
	if err := runEditor(t.Context(), getenv, path); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	if err != nil || string(text) != "ttl: 20\n" {
		t.Errorf("got %q, %v", text, err)
	}
	if err := runEditor(t.Context(), func(string) string { return "false" }, path); err == nil {
		t.Error("got no error for an editor that failed")
	}
}

func TestSleep_EndsWithContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := wait.For(ctx, time.Hour); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if err := wait.For(t.Context(), time.Nanosecond); err != nil {
		t.Errorf("got %v", err)
	}
}

func TestUserConfigDir(t *testing.T) {
	for want, vars := range map[string]map[string]string{
		"/x":              {"XDG_CONFIG_HOME": "/x", "HOME": "/home/u"},
		"/home/u/.config": {"HOME": "/home/u"},
		"":                {},
	} {
		if got := userConfigDir(func(name string) string { return vars[name] }); got != want {
			t.Errorf("%v: got %q, want %q", vars, got, want)
		}
	}
}

func TestConfirm_RequiresYesOrForce(t *testing.T) {
	for name, tc := range map[string]struct {
		tty, force bool
		typed      string
		want       error
	}{
		"yes":               {true, false, "yes\n", nil},
		"y without newline": {true, false, "y", nil},
		"other input":       {true, false, "ok\n", errAborted},
		"nothing":           {true, false, "\n", errAborted},
		"end of input":      {true, false, "", errAborted},
		"force":             {false, true, "", nil},
	} {
		e, _, _ := offline()
		e.stdin, e.stdinTTY = strings.NewReader(tc.typed), tc.tty
		if err := (&app{env: e, force: tc.force}).confirm("Sure?"); !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
	}
}

func TestConfirm_EndsWithInterrupt(t *testing.T) {
	e, _, _ := offline()
	terminal, keyboard := io.Pipe()
	defer keyboard.Close()
	interrupted := make(chan struct{})
	close(interrupted)
	e.stdin, e.stdinTTY, e.interrupted = terminal, true, interrupted
	if err := (&app{env: e}).confirm(continuePrompt); !errors.Is(err, errAborted) {
		t.Errorf("got %v", err)
	}
}

func TestRun_InterruptPrintsHowToContinue(t *testing.T) {
	e, _, stderr := offline()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	e.openStore = func(context.Context, settings) (store, error) {
		interrupt()
		return nil, ctx.Err()
	}
	status := run(ctx, e, []string{"restart", "demo", "-d", "etcd3://127.0.0.1:1"})
	if status != exitFailed || !strings.Contains(stderr.String(), "before you repeat the command, run: pghactl list") {
		t.Errorf("got status %d and %q", status, stderr)
	}
}
