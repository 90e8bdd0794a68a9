package agentcmd

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// checkBackupTool returns an error if the file configures a backup tool that this member lacks, unless the member never
// becomes the leader.
func checkBackupTool(c *config.Config) error {
	raw, _ := c.InitialDynamic() // validated by Load
	d, _, _ := config.ParseDynamic(raw)
	program := d.Backup.Program()
	if program == "" || dcs.DecodeTags(c.Tags).NoFailover {
		return nil
	}
	if err := repo.CheckInstalled(program); err != nil {
		return fmt.Errorf("pgha.backup: %w: install it, because this member could not archive WAL as the leader", err)
	}
	return nil
}

func newBackupWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "backup-worker SOCKET",
		Short: "Run an agent's backups and dumps with separate resource limits",
		Long: `Runs the programs of backups and dumps for the agent whose pgha.backup_worker is SOCKET. They get
the CPU, memory and I/O limits of this process. It must have the agent's user, files and network.

The unit pgha-backup.service and the Helm chart's container "backup" run this command.`,
		Example: "  pgha-agent backup-worker /run/pgha-backup/socket",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM, syscall.SIGINT)
			defer stop()
			time.AfterFunc(trimDelay, trimMemory)
			format := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
			return proc.ServeWorker(ctx, args[0],
				zap.New(zapcore.NewCore(format, zapcore.Lock(os.Stderr), zap.InfoLevel)))
		},
	}
}
