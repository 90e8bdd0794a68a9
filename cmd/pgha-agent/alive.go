package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/fencer"
	fencerd "github.com/pgha/pgha/internal/fencer/daemon"
	"github.com/pgha/pgha/internal/restapi"
)

// Whoever started the agent ends and restarts it if it decides nothing any more: process 1 of a container by what it reads from
// descriptor heldBeat, systemd by WatchdogSec=. PostgreSQL runs on.

// beat shows that the agent lives, for as long as its loop does, until ctx ends.
func beat(ctx context.Context, node restapi.Observer, pipe *os.File, log *zap.Logger) {
	watched, err := daemon.SdWatchdogEnabled(false)
	if pipe == nil && (err != nil || watched == 0) {
		return
	}
	tick := time.NewTicker(fencerd.BeatEvery)
	defer tick.Stop()
	for {
		if st := node.State(); node.Now() < st.NextLoop+st.TTL {
			if pipe != nil {
				_, _ = pipe.Write([]byte{'.'}) // without a reader there is nobody to restart it
			}
			if watched != 0 {
				notify(log, daemon.SdNotifyWatchdog)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// aliveTimeout is within the second that Kubernetes gives a probe by default.
const aliveTimeout = 800 * time.Millisecond

func newAliveCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "alive [CONFIG.yml]",
		Short: "Ask the fencer of this node whether it lives, for a liveness probe that a policy demands",
		Long: `Succeeds as long as the fencer answers. It says nothing of PostgreSQL or etcd, on purpose: a server that recovers, or a store
that is away, is no reason to kill a container. The fencer itself restarts an agent that hangs.`,
		Example:       "  pgha-agent alive /etc/pgha/pgha.yml",
		Args:          cobra.MaximumNArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			path := os.Getenv("PGHACTL_CONFIG_FILE") // as the image has it
			if len(args) > 0 {
				path = args[0]
			}
			c, err := config.LoadClient(path, os.Environ())
			if err != nil {
				return err
			}
			if c.Pgha.StateDir == "" {
				return errors.New("postgresql.data_dir is not set: the fencer is found by it")
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), aliveTimeout)
			defer cancel()
			if err := fencer.Alive(ctx, c.Pgha.StateDir); err != nil {
				return fmt.Errorf("the fencer does not answer: %w", err)
			}
			return nil
		},
	}
}
