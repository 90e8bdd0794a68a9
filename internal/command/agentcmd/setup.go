package agentcmd

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/command/setup"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
	"github.com/pgha/pgha/internal/hostfile"
)

// runInitProbe tests the backup location for init, as the user that will take the backups.
func runInitProbe() error {
	if err := dropPrivileges("postgres"); err != nil {
		return err
	}
	return setup.RunProbe(context.Background(), os.Stdin, os.Stdout)
}

const initHelp = `Configures and starts one member of a cluster that uses the embedded etcd. Run it as root on the
first host in --hosts. It prints a connection string, and a command with a token for the other
hosts. The token carries your choices, and pgha's passwords and certificates derive from it.

On every host, port 5000 leads to the primary and port 5001 to the standbys. This needs the package
haproxy. For one address that survives the loss of a host, use --vip, which needs the package
keepalived, or a load balancer and --dns-name. To add either later, run the command on each host.

--pooler runs PgBouncer on each host, on port 6432 for writes and 6433 for reads, so that a
switchover causes no client error. It needs the package pgbouncer.

--backup archives WAL and schedules backups. It needs the package pgbackrest. Export credentials as
pgBackRest's variables, such as PGBACKREST_REPO1_S3_KEY; the token carries them too.

--adopt makes the running server of this host the primary, with its data, settings and pg_hba. It
shows a plan, waits until the other hosts are set up, and then restarts the server once.

If Patroni or a hand-written pgha runs that server, --adopt migrates the whole cluster, with its etcd,
HAProxy, PgBouncer, keepalived and pgBackRest. Begin on the leader. It first rehearses on all hosts,
which --check does alone. Afterwards, --rollback on any host goes back, until you run --finish.

--restore recreates a cluster whose hosts are all lost from its backups, and takes over their
repository. With the old token, clients keep their CA certificate. The hosts may have new addresses.

--standby creates a second site with the token of the first. It gets that site's settings, passwords,
pooler and backups, and follows it through a permanent slot. Its hosts get other-site.yml, with which
pghactl demote-cluster --promote moves the writes. --other-site writes that file on any member.

--copy creates an independent cluster from the backups of another one, for example for staging. It has
its own token and passwords, takes no backups, and its subscriptions are disconnected.

Each commit waits for one standby, so a failover loses no acknowledged commit. This adds a network
round trip and the standby's WAL flush to each commit. From the third server on, commits block while
no standby is left. For asynchronous replication, use --synchronous-mode off.

--join adds this host to a running cluster. It runs etcd if fewer than three voters work, and asks
before it removes one that is down. On a member without etcd, it makes that member a voter.

--delay and --report-only, with --join, add a member that never leads or confirms commits, runs no
etcd, and gets no connections from the read ports. On such a member, they change the delay.

--witness makes the last of three --hosts a witness, which runs only etcd and needs no PostgreSQL.
With --join, it makes this host one.

Programs, ports and the backup location are checked before anything changes, and no data is deleted.
The PostgreSQL cluster and the PgBouncer that Debian's packages start are disabled if they are
unused. Repeating the command completes an interrupted run.

The files in /etc/pgha are generated from host.json. Without flags, the command repairs those that
are missing, and shows any edit. Put your own settings into pgha.local.yml and pooler.local.env.`

func newInitCommand() *cobra.Command {
	var o setup.Options
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Set up and start this host as a member, with pooler and backups",
		Long:  initHelp,
		Example: `  pgha-agent init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --pooler --backup /mnt/backups
  pgha-agent init --token - < token.txt          # on the other hosts
  pgha-agent init --token - --join < token.txt   # add this host, or replace a lost one
  pgha-agent init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --adopt   # keep the existing database
  pgha-agent init --adopt --check                # rehearse a migration from Patroni
  pgha-agent init --restore --hosts 10.0.1.1,10.0.1.2,10.0.1.3 --backup /mnt/backups --token -
  pgha-agent init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --witness # two servers and a small host
  pgha-agent init --standby --hosts 10.1.0.1,10.1.0.2,10.1.0.3 --token -   # a second site
  pgha-agent init --copy --hosts 10.2.0.1 --cluster staging --token -      # a staging copy
  pgha-agent init --token - --join --delay 1h    # a delayed member
  pgha-agent init --pooler                       # add the pooler to this member
  pgha-agent init --vip 10.0.0.10                # add a virtual IP address to this member
  pgha-agent init --address 10.0.0.21            # move this member to its host's new address
  pgha-agent init                                # print the token and all connection strings`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return setup.Run(cmd.Context(), o, setup.ProcessConsole(cmd.OutOrStdout(), cmd.ErrOrStderr()))
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.Hosts, "hosts", nil, "addresses of the members of a new cluster, starting with this host")
	f.BoolVar(&o.Pooler, "pooler", false, "run PgBouncer on each host")
	f.StringVar(&o.VIP, "vip", "", "free IP address in the hosts' subnet, which one of them holds for clients")
	f.StringVar(&o.DNSName, "dns-name", "", "name of a load balancer, for the certificates and connection strings")
	f.StringVar(&o.Backup, "backup", "", "shared directory, or s3://, gs:// or azblob:// URL, for backups")
	f.BoolVar(&o.EncryptBackups, "encrypt-backups", false, "encrypt the backups with a random passphrase")
	f.BoolVar(&o.Restore, "restore", false, "recreate a lost cluster, with its settings, from --backup")
	f.StringVar(&o.ToTime, "to-time", "", "time at which --restore or --copy stops (default: the end of the archive)")
	f.Uint32Var(&o.Timeline, "timeline", 0, "`number` of the timeline to restore (default: the cluster's)")
	f.BoolVar(&o.Join, "join", false, "add this host to the running cluster of the token")
	f.StringVar(&o.Delay, "delay", "", "with --join: replay commits after this `duration`, such as 1h")
	f.BoolVar(&o.ReportOnly, "report-only", false, "with --join: serve only the clients that connect directly")
	f.BoolVar(&o.Standby, "standby", false, "create a second site of the cluster of the token on --hosts")
	f.BoolVar(&o.RecordSite, "other-site", false, "write other-site.yml for the site of the token")
	f.BoolVar(&o.Copy, "copy", false, "create a copy on --hosts from the backups of the token, or from --backup")
	f.StringVar(&o.CopyOf, "copy-of", "", "with --copy: `name` of the source, if --backup has several clusters")
	f.BoolVar(&o.Witness, "witness", false, "the last of --hosts, or with --join this host, runs only etcd")
	f.StringSliceVar(&o.Replace, "replace", nil, "with --join: lost members to remove without a question")
	f.BoolVar(&o.Adopt, "adopt", false, "take over the running server of this host, or its Patroni cluster")
	f.BoolVar(&o.Check, "check", false, "with --adopt: rehearse a migration, and change nothing")
	f.BoolVar(&o.KeepEtcd, "keep-etcd", false, "with --adopt: keep the etcd of the migrated cluster")
	f.BoolVar(&o.Rollback, "rollback", false, "give a migrated cluster back to its former manager")
	f.BoolVar(&o.Finish, "finish", false, "complete a migration, after which there is no --rollback")
	f.StringSliceVar(&o.Without, "without", nil, "addresses of hosts that were lost during a migration")
	f.BoolVar(&o.ReplaceCertificate, "replace-certificate", false, "with --adopt: replace the server's own certificate")
	f.BoolVar(&o.Force, "force", false, "do not prompt for confirmation, and replace edited files")
	f.StringVar(&o.Site, "site", "", "zone of this member")
	f.BoolVar(&o.NoStart, "no-start", false, "do not enable or start the systemd units")
	f.StringVar(&o.Token, "token", "", "- to read the first host's token from standard input, or the token itself")
	f.StringVar(&o.Address, "address", "", "address of this host (default: detected)")
	f.StringVar(&o.Name, "name", "", "name of this member (default: the short host name)")
	f.StringVar(&o.Cluster, "cluster", "", "name of the cluster (default: main, or SOURCE-copy)")
	f.IntVar(&o.Port, "port", 0, "port of PostgreSQL (default: 5432)")
	f.IntVar(&o.PGVersion, "pg-version", 0, "major version of PostgreSQL (default: the installed one)")
	f.StringVar(&o.BinDir, "bin-dir", "", "directory of the PostgreSQL programs (default: detected)")
	f.StringVar(&o.DataDir, "data-dir", "", "data directory (default: /var/lib/pgha/VERSION/CLUSTER)")
	f.StringVar(&o.SynchronousMode, "synchronous-mode", "", "off, on or quorum (default: quorum)")
	f.StringVarP(&o.Config, "config", "c", hostfile.DefaultConfig, "configuration file")
	f.StringVarP(&o.Format, "output", "o", "text", "output format: text or json")
	f.BoolVar(&o.DryRun, "dry-run", false, "print the configuration and change nothing")
	return cmd
}

func newRecoverCommand() *cobra.Command {
	o := setup.Options{Config: hostfile.DefaultConfig}
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Continue on this host after the other hosts are permanently lost",
		Long: `Makes this host the primary of a cluster whose etcd has permanently lost its majority. Run it as root
on the last remaining host of a cluster from "pgha-agent init".

It refuses while etcd has a quorum or another host responds. Otherwise it shows which commits may be
lost, and asks. It then creates an etcd of one member with the cluster's settings, accounts and
audit trail, promotes this member, and lets it commit without a standby until one is back. It prints
the command that adds new hosts. No data is deleted, and repeating it completes an interrupted run.

Keep port 8008 of the lost hosts reachable from the members, which stop them if they return.`,
		Example: `  pgha-agent recover
  pgha-agent recover --force -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return setup.Recover(cmd.Context(), o, setup.ProcessConsole(cmd.OutOrStdout(), cmd.ErrOrStderr()))
		},
	}
	cmd.Flags().BoolVar(&o.Force, "force", false, "do not prompt for confirmation")
	cmd.Flags().StringVarP(&o.Format, "output", "o", "text", "output format: text or json")
	return cmd
}

// runEtcdFiles serves a setup.EtcdRequest on standard input, as the owner of etcd's files.
func runEtcdFiles() error {
	if err := dropPrivileges("postgres"); err != nil {
		return err
	}
	var request setup.EtcdRequest
	if err := json.NewDecoder(os.Stdin).Decode(&request); err != nil {
		return err
	}
	c, err := config.LoadClient(hostfile.DefaultConfig, nil)
	if err != nil {
		return err
	}
	settings, err := etcdSettings(c)
	if err != nil {
		return err
	}
	ctx, base := context.Background(), admin.BasePath(c.Namespace, c.Scope)
	if request.KeepAs == "" {
		found, err := etcdserver.ReadKeys(ctx, settings.DataDir, base)
		if err != nil {
			return err
		}
		var snapshot dcs.Snapshot
		for i := range found {
			snapshot.KVs = append(snapshot.KVs, dcs.KV{
				Key: strings.TrimPrefix(string(found[i].Key), base), Value: found[i].Value, ModRevision: found[i].ModRevision,
			})
		}
		return json.NewEncoder(os.Stdout).Encode(snapshot)
	}
	if err := prepareDirs(c.Pgha.Etcd.DataDir); err != nil {
		return err
	}
	lock, ok, err := lockFile(etcdLock(c))
	if err != nil || !ok {
		return errors.Join(errors.New("could not lock etcd's data, which a running etcd may be using"), err)
	}
	defer func() { _ = lock.Close() }()
	keys := map[string][]byte{}
	for key, value := range request.Keys {
		keys[base+key] = value
	}
	return etcdserver.Recreate(ctx, settings, keys, request.KeepAs)
}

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
