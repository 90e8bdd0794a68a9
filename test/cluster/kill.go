package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// verifyTimeout limits how long a signal may take to have an effect. A process in uninterruptible disk sleep can be
// slow on a busy machine.
const verifyTimeout = 10 * time.Second

// ourPrograms lists the programs that a run can start. A search kills only these, never an editor or pager that has a
// log of the run open.
func ourPrograms() []string {
	return []string{
		"pgha-agent", "pgha-fencer", "pghactl", "etcd", "haproxy", "postgres", "postmaster", "initdb", "pg_ctl",
		"pg_basebackup", "pg_rewind", "pg_controldata", "pg_checksums", "pg_isready", "psql", "pgbench", "pgbouncer",
		"java", "kube-apiserver", "pgbackrest",
	}
}

// ours returns the processes that belong to a directory of the run, with their descendants. It excludes this process.
func ours(dir string) ([]Process, error) {
	all, err := processes()
	if err != nil {
		return nil, err
	}
	var roots []Process
	for _, p := range all {
		if p.PID != os.Getpid() && p.isOneOf(ourPrograms()) && p.mentions(dir) {
			roots = append(roots, p)
		}
	}
	return slices.DeleteFunc(withDescendants(roots, all), func(p Process) bool { return p.PID == os.Getpid() }), nil
}

// isOneOf checks both the command name and argv[0], because a program that re-executes itself through /proc/self/exe is
// named "exe". The kernel truncates command names to 15 bytes; all names here are shorter.
func (p Process) isOneOf(programs []string) bool {
	return slices.Contains(programs, p.Comm) || len(p.Args) > 0 && slices.Contains(programs, filepath.Base(p.Args[0]))
}

// killAll sends SIGKILL and waits for all processes to exit.
func killAll(ctx context.Context, victims []Process) error {
	for _, p := range victims {
		if err := p.Signal(unix.SIGKILL); err != nil {
			return err
		}
	}
	return verifyExited(ctx, victims)
}

func verifyExited(ctx context.Context, victims []Process) error {
	state, ok := poll(ctx, verifyTimeout, func(context.Context) (bool, string) {
		left := living(victims)
		return len(left) == 0, describeProcesses(left)
	})
	if !ok {
		return fmt.Errorf("kill: still alive after %s: %s", verifyTimeout, state)
	}
	return nil
}

// stopAll sends SIGSTOP and returns when every thread of every process is stopped.
func stopAll(ctx context.Context, victims []Process) error {
	for _, p := range victims {
		if err := p.Signal(unix.SIGSTOP); err != nil {
			return err
		}
	}
	state, ok := poll(ctx, verifyTimeout, func(context.Context) (bool, string) {
		running := slices.DeleteFunc(living(victims), Process.Stopped)
		return len(running) == 0, describeProcesses(running)
	})
	if !ok {
		return fmt.Errorf("freeze: still running after %s: %s", verifyTimeout, state)
	}
	return nil
}

// contAll undoes stopAll, in the order given.
func contAll(ctx context.Context, victims []Process) error {
	for _, p := range victims {
		if err := p.Signal(unix.SIGCONT); err != nil {
			return err
		}
	}
	state, ok := poll(ctx, verifyTimeout, func(context.Context) (bool, string) {
		still := slices.DeleteFunc(living(victims), func(p Process) bool { return !p.Stopped() })
		return len(still) == 0, describeProcesses(still)
	})
	if !ok {
		return fmt.Errorf("thaw: still stopped after %s: %s", verifyTimeout, state)
	}
	return nil
}

// sweep kills the processes that find returns until it returns none twice in a row. All are stopped before any is
// killed, so that none reacts to the death of another.
func sweep(ctx context.Context, find func() ([]Process, error)) (int, error) {
	killed := 0
	for empty := 0; empty < 2; {
		victims, err := stopFound(find)
		if err != nil {
			return killed, err
		}
		if len(victims) == 0 {
			empty++
			continue
		}
		empty = 0
		killed += len(victims)
		if err := killAll(ctx, victims); err != nil {
			return killed, err
		}
	}
	return killed, nil
}

// stopFound sends SIGSTOP to the processes that find returns, until it returns no new one. A child that was forked
// during a search, such as a command of archive_command, can be found only while its parent is alive.
func stopFound(find func() ([]Process, error)) (stopped []Process, err error) {
	for before := -1; before < len(stopped); {
		before = len(stopped)
		found, err := find()
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			if slices.ContainsFunc(stopped, func(o Process) bool { return o.PID == p.PID }) {
				continue
			}
			if err := p.Signal(unix.SIGSTOP); err != nil {
				return nil, err
			}
			stopped = append(stopped, p)
		}
	}
	return stopped, nil
}

func living(all []Process) []Process {
	var out []Process
	for _, p := range all {
		if p.Alive() {
			out = append(out, p)
		}
	}
	return out
}

func describeProcesses(all []Process) string {
	if len(all) == 0 {
		return "none"
	}
	var b strings.Builder
	for i, p := range all {
		if i > 0 {
			b.WriteString("; ")
		}
		b.WriteString(p.String())
	}
	return b.String()
}
