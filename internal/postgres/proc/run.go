// Package proc finds and runs PostgreSQL's programs and the operator's scripts, and classifies their failures.
// It never starts the postmaster; only the fencer does that.
package proc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// stopGrace is how long a helper program may take to end after SIGTERM before SIGKILL.
const stopGrace = 5 * time.Second

// How long the last words of a program are waited for that has ended, while something that it started has its output open.
const (
	helperOutput = 2 * time.Second
	scriptOutput = 100 * time.Millisecond
)

// outputTail is how much of a helper's output is kept for messages.
const OutputTail = 16 << 10

// Runner runs commands and logs their outcome.
type Runner struct {
	// Credential is the user that commands run as. If it is nil, they run as the current user.
	Credential *syscall.Credential
	Log        *zap.Logger
}

// helper is one run of a program that comes with PostgreSQL, or of an operator's script.
type Cmd struct {
	Name string // for messages
	Path string
	Args []string
	Env  []string // added to the service's
	Dir  string   // where it works; empty: the root, or for a script where the agent does
	// Script is the operator's: it speaks the service's language, and what it leaves running lives on.
	Script bool
	// OnLine sees every line of output as it comes, from one goroutine.
	OnLine func(line string)
	// Silence is how long it may say nothing before it is given up; zero: for ever.
	IdleTimeout time.Duration
}

// run starts a helper program in a process group of its own, as the server's user, and waits for
// it. When ctx ends, the group gets SIGTERM, and SIGKILL after a grace. The kernel kills the
// program should this process die, so it is never left behind. Only what a script started in the background and left is.
func (r Runner) Run(ctx context.Context, h Cmd) (output string, err error) {
	if err := ctx.Err(); err != nil {
		return "", fmt.Errorf("%s: %w", h.Name, err)
	}
	tail := &tailWriter{onLine: h.OnLine}
	cmd := exec.Command(h.Path, h.Args...)
	cmd.Dir, cmd.Env = cmp.Or(h.Dir, "/"), append(withEnglishMessages(Environment()), h.Env...)
	lastWords := helperOutput
	if h.Script {
		cmd.Dir, cmd.Env = cmp.Or(h.Dir, ownDir()), append(Environment(), h.Env...)
		lastWords = scriptOutput
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL, Credential: r.Credential}
	drained, opened, err := tail.attach(cmd)
	if err != nil {
		return "", fmt.Errorf("%s: %w", h.Name, err)
	}
	begun := time.Now()
	done := make(chan error, 1)
	started := make(chan error, 1)
	go func() {
		// The death signal fires when the thread that forked ends, so it must live until the wait is over.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			done <- cmd.Wait()
		}
	}()
	err = <-started
	_ = opened.Close() // the program has its own
	if err != nil {
		return "", fmt.Errorf("%s: %w", h.Name, err)
	}
	hctx, heard := tail.within(ctx, h.IdleTimeout)
	err = awaitGroup(hctx, cmd.Process.Pid, done, h.Script)
	silent := heard()
	select {
	case <-drained:
	case <-time.After(lastWords): // something that it started has its output still
	}
	output = tail.String()
	r.Log.Debug("helper program ended", zap.String("program", h.Name), zap.Duration("took", time.Since(begun)), zap.Error(err))
	if err == nil {
		return output, nil
	}
	if cause := ctx.Err(); cause != nil {
		return output, fmt.Errorf("%s: stopped: %w", h.Name, cause)
	}
	if silent {
		return output, &ExitError{
			Program: h.Name, Status: "no progress for " + h.IdleTimeout.String(), Output: output, Kind: FailureUnreachable,
			Hint: "the other server, or a disk, stands still: it is tried again",
		}
	}
	failed := &ExitError{Program: h.Name, Status: err.Error(), Output: output}
	failed.Kind, failed.Hint = Diagnose(output)
	return output, failed
}

// awaitGroup waits for the leader of a process group, and leaves none of the group alive: but for what a script that ended by
// itself put into the background.
func awaitGroup(ctx context.Context, pid int, done <-chan error, script bool) error {
	var err error
	select {
	case err = <-done:
		if script {
			return err
		}
	case <-ctx.Done():
		_ = syscall.Kill(-pid, syscall.SIGTERM)
		grace := time.NewTimer(stopGrace)
		defer grace.Stop()
		select {
		case err = <-done:
		case <-grace.C:
			_ = syscall.Kill(-pid, syscall.SIGKILL)
			err = <-done
		}
		if err == nil {
			err = ctx.Err()
		}
	}
	// A child of the helper may outlive it. The group's id cannot be taken again while it has a member.
	if e := syscall.Kill(-pid, syscall.SIGKILL); e != nil && !errors.Is(e, syscall.ESRCH) && err == nil {
		err = e
	}
	return err
}

// ownDir is where the agent works, for scripts that count on it; the root, if their user may not be there.
func ownDir() string {
	if unix.Access(".", unix.X_OK) != nil {
		return "/"
	}
	return ""
}

// tailWriter keeps the last bytes of output and hands out whole lines. pg_basebackup and
// pg_rewind end a progress line with a carriage return.
type tailWriter struct {
	mu     sync.Mutex
	tail   []byte
	line   []byte
	onLine func(string)
	quiet  *time.Timer // runs out when the program has been silent for too long
	most   time.Duration
}

// within gives a context that ends when nothing is written for so long. The function that comes with it ends the watch, and says
// whether that was so.
func (w *tailWriter) within(ctx context.Context, most time.Duration) (context.Context, func() bool) {
	if most <= 0 {
		return ctx, func() bool { return false }
	}
	wctx, cancel := context.WithCancel(ctx)
	w.mu.Lock()
	w.most, w.quiet = most, time.AfterFunc(most, cancel)
	w.mu.Unlock()
	return wctx, func() bool {
		w.mu.Lock()
		w.most = 0
		w.quiet.Stop()
		w.mu.Unlock()
		silent := wctx.Err() != nil && ctx.Err() == nil
		cancel()
		return silent
	}
}

var _ io.Writer = (*tailWriter)(nil)

// attach reads a program's output until nobody has it open any more. opened is to be closed once the program runs.
func (w *tailWriter) attach(cmd *exec.Cmd) (drained <-chan struct{}, opened io.Closer, err error) {
	from, to, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	cmd.Stdout, cmd.Stderr = to, to
	end := make(chan struct{})
	go func() {
		defer close(end)
		_, _ = io.Copy(w, from)
		_ = from.Close()
	}()
	return end, to, nil
}

func (w *tailWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.most > 0 {
		w.quiet.Reset(w.most)
	}
	w.tail = append(w.tail, p...)
	if over := len(w.tail) - OutputTail; over > 0 {
		w.tail = append(w.tail[:0], w.tail[over:]...)
	}
	if w.onLine == nil {
		return len(p), nil
	}
	w.line = append(w.line, p...)
	for {
		i := bytes.IndexAny(w.line, "\r\n")
		if i < 0 {
			break
		}
		if line := strings.TrimSpace(string(w.line[:i])); line != "" {
			w.onLine(line)
		}
		w.line = append(w.line[:0], w.line[i+1:]...)
	}
	if len(w.line) > OutputTail {
		w.line = w.line[:0]
	}
	return len(p), nil
}

func (w *tailWriter) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.ReplaceAll(string(w.tail), "\r", "\n")
}

// splitCommand splits an operator's command into words, with quotes and backslashes as in a
// shell, but without its expansions.
func SplitCommand(s string) ([]string, error) {
	var words []string
	var b strings.Builder
	quote, in := byte(0), false
	for i := 0; i < len(s); i++ {
		c := s[i]
		switch {
		case quote == 0 && (c == ' ' || c == '\t' || c == '\n'):
			if in {
				words = append(words, b.String())
				b.Reset()
				in = false
			}
			continue
		case quote == 0 && (c == '\'' || c == '"'):
			quote = c
		case quote != 0 && c == quote:
			quote = 0
		case c == '\\' && quote != '\'' && i+1 < len(s):
			if i++; quote == '"' && s[i] != '"' && s[i] != '\\' {
				b.WriteByte('\\')
			}
			b.WriteByte(s[i])
		default:
			b.WriteByte(c)
		}
		in = true
	}
	if quote != 0 {
		return nil, errors.New("command: the quote is not closed")
	}
	if in {
		words = append(words, b.String())
	}
	if len(words) == 0 {
		return nil, errors.New("command: empty")
	}
	return words, nil
}

// RunScript runs an operator's script and logs each line of its output.
func (r Runner) RunScript(ctx context.Context, h Cmd) error {
	h.Script = true
	h.OnLine = func(line string) {
		r.Log.Info("a script says", zap.String("script", h.Name), zap.String("output", line))
	}
	_, err := r.Run(ctx, h)
	return err
}
