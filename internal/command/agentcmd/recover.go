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
)

func newRecoverCommand() *cobra.Command {
	o := setup.Options{Config: setup.DefaultConfig}
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Continue on this host after the other hosts are permanently lost",
		Long: `Makes this host the primary of a cluster whose etcd has permanently lost its majority. Run it as root
on the last remaining host of a cluster from "pgha-agent init".

It refuses while etcd has a quorum or another host responds. Otherwise it shows which commits may be
lost, and asks. It then creates an etcd of one member with the cluster's settings, accounts and
audit trail, promotes this member, and lets it commit without a standby until one is back. It prints
the command that adds new hosts. No data is deleted, and repeating it completes an interrupted run.

Keep the lost hosts off. Together they can elect a second primary until one reaches this host.`,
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
	c, err := config.LoadClient(setup.DefaultConfig, nil)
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
