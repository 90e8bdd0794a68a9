package agentcmd

import (
	"context"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
)

// etcdReadyTimeout is shorter than the timeout of the Helm chart's probe, so that the probe's Event shows the error.
const etcdReadyTimeout = 3 * time.Second

func newEtcdReadyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "etcd-ready CONFIG.yml",
		Short: "Check that the local embedded etcd member has joined its cluster",
		Long: `Exits with status 0 if the local embedded etcd member votes, serves clients and has a leader.
Use it as a readiness probe when etcd requires client certificates.`,
		Example:       "  pgha-agent etcd-ready /etc/pgha/etcd.yml",
		Args:          cobra.ExactArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := config.LoadClient(args[0], os.Environ())
			if err != nil {
				return err
			}
			settings, err := etcdSettings(c)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), etcdReadyTimeout)
			defer cancel()
			return etcdserver.Probe(ctx, settings)
		},
	}
}
