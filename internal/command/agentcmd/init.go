package agentcmd

import (
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/command/setup"
)

func newInitCommand() *cobra.Command {
	var o setup.Options
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Write the configuration of this host for a new cluster",
		Long: `Writes the configuration of one member of a new cluster that uses the embedded etcd. Run it as
root on the first host in --hosts. It generates a token, derives all passwords and TLS certificates
from the token, and prints the command to run on the other hosts. On a terminal it prompts for the
hosts and the token if they are missing.

With three or more hosts, each commit waits for one standby, so a failover loses no acknowledged
commit. This adds a network round trip and the standby's WAL flush to each commit. For
asynchronous replication, use --synchronous-mode off.

An existing configuration is never overwritten, and no data is deleted. If the PostgreSQL cluster
that Debian's package created uses the same port and is still empty, it is stopped and disabled.

Next to the configuration it writes the token to cluster.secret, and the CA certificate for
PostgreSQL's clients to ca.crt.`,
		Example: `  pgha-agent init --hosts 10.0.0.1,10.0.0.2,10.0.0.3
  pgha-agent init --hosts db1,db2,db3 --synchronous-mode off --data-dir /srv/pg/main
  pgha-agent init --hosts db1,db2,db3 --token - < token.txt`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, notTerminal := unix.IoctlGetTermios(int(os.Stdin.Fd()), unix.TCGETS)
			return setup.Run(cmd.Context(), o, setup.Console{
				In: os.Stdin, Out: cmd.OutOrStdout(), Err: cmd.ErrOrStderr(), Interactive: notTerminal == nil,
			})
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.Hosts, "hosts", nil, "addresses of all members, in the same order on every host")
	f.StringVar(&o.Token, "token", "", "- to read the first host's token from standard input, or the token itself")
	f.StringVar(&o.Address, "address", "", "this host's entry in --hosts (default: detected)")
	f.StringVar(&o.Name, "name", "", "name of this member (default: the short host name)")
	f.StringVar(&o.Cluster, "cluster", setup.DefaultCluster, "name of the cluster")
	f.IntVar(&o.Port, "port", setup.DefaultPort, "port of PostgreSQL")
	f.IntVar(&o.PGVersion, "pg-version", 0, "major version of PostgreSQL (default: the installed one)")
	f.StringVar(&o.BinDir, "bin-dir", "", "directory of the PostgreSQL programs (default: detected)")
	f.StringVar(&o.DataDir, "data-dir", "", "data directory (default: /var/lib/pgha/VERSION/CLUSTER)")
	f.StringVar(&o.SynchronousMode, "synchronous-mode", "",
		"off, on or quorum (default: quorum with three or more hosts, otherwise off)")
	f.StringVarP(&o.Output, "output", "o", setup.DefaultOutput, "configuration file to create")
	f.BoolVar(&o.DryRun, "dry-run", false, "print the configuration and change nothing")
	return cmd
}
