package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/pgha/pgha/test/cluster"
)

type options struct {
	keep, stop bool
	restore    bool
	down, mode string
	ttl        time.Duration
	rate       int
}

func main() {
	var o options
	flag.BoolVar(&o.keep, "keep", false, "leave the cluster running at the end")
	flag.BoolVar(&o.stop, "stop", false, "stop the cluster at the end without prompting")
	flag.BoolVar(&o.restore, "restore", false, "show point-in-time recovery instead of failover; needs pgBackRest")
	flag.StringVar(&o.down, "down", "", "only stop the cluster that was left running in this `directory`")
	flag.StringVar(
		&o.mode,
		"mode",
		string(cluster.Quorum),
		"replication mode: quorum, sync, async, or any (synchronous_standby_names set to ANY 1)",
	)
	flag.DurationVar(&o.ttl, "ttl", 0, "duration of the leader lease (default: as after pgha-agent init)")
	flag.IntVar(&o.rate, "rate", 100, "writes per second")
	flag.Parse()
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o)
	cancel()
	if err != nil {
		fmt.Fprintln(os.Stderr, "\ndemo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	if o.down != "" {
		return cluster.Down(ctx, o.down)
	}
	if o.keep && o.stop {
		return errors.New("--keep and --stop are mutually exclusive")
	}
	options := cluster.Options{
		Scope: "demo", HAProxy: true, Block: "127.0.10",
		ProxyPrimaryPort: 5000, ProxyReplicaPort: 5001, TTL: o.ttl, Mode: cluster.Mode(o.mode),
	}
	s := newScreen(os.Stdout)
	title, steps, repository := "pgha: automatic failover for PostgreSQL", (*demo).run, ""
	if o.restore {
		dir, err := withRepository(&options)
		defer func() { _ = os.RemoveAll(repository) }() // a leftover temporary directory is harmless
		if title, steps, repository = "pgha: point-in-time recovery without downtime", (*demo).runRestore, dir; err != nil {
			return err
		}
	}
	s.title(title)
	s.line("Three nodes on loopback, each with PostgreSQL, an agent, a fencer and an etcd member.")
	s.line("A client writes %d rows a second through HAProxy. %s", o.rate, modeText(options.Mode))
	begin := time.Now()
	c, err := cluster.Start(ctx, options)
	if err != nil {
		return err
	}
	demo := &demo{screen: s, c: c, o: o, begin: begin}
	if err := steps(demo, ctx); err != nil {
		c.Options.KeepDir = true
		s.bad("%s", firstLine(err.Error()))
		s.line("Logs and data are kept in %s", c.Dir)
		return errors.Join(err, c.Close())
	}
	if !leaveRunning(s, o) {
		if err := c.Close(); err != nil {
			return err
		}
		s.line("The cluster has been stopped and removed.")
		return nil
	}
	demo.instructions()
	if repository != "" {
		s.line("The backups are in %s; remove it after the cluster.", repository)
		repository = ""
	}
	return c.Release()
}

// modeText describes the durability of a commit.
func modeText(mode cluster.Mode) string {
	if mode == cluster.Asynchronous {
		return "Commits do not wait for a standby, so a crash can lose the last rows."
	}
	return "Commits wait for one standby."
}

// leaveRunning reports whether to keep the cluster. It prompts on a terminal, and otherwise returns false.
func leaveRunning(s *screen, o options) bool {
	if o.keep || o.stop {
		return o.keep
	}
	if !isTerminal(os.Stdin) || !isTerminal(os.Stdout) {
		return false
	}
	s.prompt("Leave the cluster running? [y/N] ")
	line, err := bufio.NewReader(os.Stdin).ReadString('\n')
	if err != nil {
		return false
	}
	response := strings.ToLower(strings.TrimSpace(line))
	return response == "y" || response == "yes"
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}
