package agentcmd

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

// The agent's supervisor restarts it when its decision loop stalls; PostgreSQL keeps running. In a container, PID 1
// reads heartbeats from the descriptor heartbeatFD. On a host, systemd uses WatchdogSec=.

// sendHeartbeats notifies the supervisor while the decision loop makes progress, until ctx is canceled.
func sendHeartbeats(ctx context.Context, node restapi.Observer, pipe *os.File, log *zap.Logger) {
	watched, err := daemon.SdWatchdogEnabled(false)
	if pipe == nil && (err != nil || watched == 0) {
		return
	}
	tick := time.NewTicker(fencerd.HeartbeatInterval)
	defer tick.Stop()
	for {
		if st := node.State(); node.Now() < st.NextLoop+st.TTL {
			if pipe != nil {
				_, _ = pipe.Write([]byte{'.'}) // an error means that no supervisor is reading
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

// aliveTimeout is shorter than Kubernetes' default probe timeout of one second.
const aliveTimeout = 800 * time.Millisecond

func newAliveCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "alive [CONFIG.yml]",
		Short: "Check that the local fencer responds (for a liveness probe)",
		Long: `Exits with status 0 if the fencer responds. Use it where a policy requires a liveness probe.

It deliberately ignores PostgreSQL and the consensus store: neither a long recovery nor an outage of
the store is a reason to kill the container. The fencer itself restarts an agent that hangs.`,
		Example:       "  pgha-agent alive /etc/pgha/pgha.yml",
		Args:          cobra.MaximumNArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			path := os.Getenv("PGHACTL_CONFIG_FILE") // set in the container image
			if len(args) > 0 {
				path = args[0]
			}
			c, err := config.LoadClient(path, os.Environ())
			if err != nil {
				return err
			}
			if c.Pgha.StateDir == "" {
				return errors.New("could not locate the fencer: postgresql.data_dir is not set")
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), aliveTimeout)
			defer cancel()
			if err := fencer.Ping(ctx, c.Pgha.StateDir); err != nil {
				return fmt.Errorf("could not reach the fencer: %w", err)
			}
			return nil
		},
	}
}

// While a shutdown advances, systemd is notified at this interval to allow at least stopExtension more.
const (
	stopExtensionInterval = 5 * time.Second
	stopExtension         = 3 * time.Minute
)

// extendStopTimeout keeps systemd from killing the agent at TimeoutStopSec= as long as progress changes. It returns
// when ctx ends.
func extendStopTimeout(ctx context.Context, progress func() time.Duration, notify func(state string)) {
	tick := time.NewTicker(stopExtensionInterval)
	defer tick.Stop()
	for last := progress(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if now := progress(); now != last {
			last = now
			notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", stopExtension.Microseconds()))
		}
	}
}
