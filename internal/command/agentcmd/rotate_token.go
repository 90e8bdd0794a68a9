package agentcmd

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/command/setup"
)

// rotationHelperCommand is the argument with which pgha-token@.service runs this program.
const rotationHelperCommand = "token-helper"

func newRotateTokenCommand() *cobra.Command {
	var o setup.Options
	cmd := &cobra.Command{
		Use:   "rotate-token",
		Short: "Replace the token of init, and all keys and passwords that derive from it",
		Long: `Replaces the cluster secret, the certificates, and the passwords of pgha's roles, the REST API and
the role admin on all members, and ends the sessions that used them. Run it as root on one member
of a cluster that "pgha-agent init" has set up. All members must be running.

It shows its plan, asks for confirmation, and prints the new token. PostgreSQL keeps running, and
applications keep their password and their copy of ca.crt. After an interruption, repeat the
command on any member.`,
		Example: `  pgha-agent rotate-token
  pgha-agent rotate-token --force -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return setup.RotateToken(cmd.Context(), o, setup.ProcessConsole(cmd.OutOrStdout(), cmd.ErrOrStderr()))
		},
	}
	cmd.Flags().BoolVar(&o.Force, "force", false, "do not prompt for confirmation")
	cmd.Flags().StringVarP(&o.Format, "output", "o", "text", "output format: text or json")
	return cmd
}

func runRotationHelper() error { return setup.ServeRotation(os.Stdin, os.Stdout) }
