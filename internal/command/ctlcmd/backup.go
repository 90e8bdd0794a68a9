package ctlcmd

import "github.com/spf13/cobra"

func newBackupCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Take, list and check backups",
		Long: `Take, list and check backups. The setting pgha.backup of the dynamic configuration defines the
repositories and the schedule.`,
		Example: `  pghactl backup list
  pghactl backup now --type incremental`,
	}
	cmd.AddCommand(
		newBackupListCmd(a),
		newBackupNowCmd(a),
		newBackupVerifyCmd(a),
		newBackupAdoptCmd(a),
		newBackupDropWALCmd(a),
	)
	return cmd
}
