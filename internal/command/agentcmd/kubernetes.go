package agentcmd

import (
	"cmp"
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/feature/kube/gateway"
)

func newCredentialsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "credentials LIST COPY STATE_DIR",
		Short: "Create or restore a cluster's Kubernetes Secrets",
		Long: `Runs in a pod before the agent starts. The file LIST, which the Helm chart writes, names the Secrets
with the cluster secret and the passwords. Existing keys are not changed. Missing ones are restored
from the file COPY on the member's volume, or generated if the cluster is new. The cluster is not
new if another member has a copy, or if the agent's STATE_DIR exists.`,
		Example:       "  pgha-agent credentials /etc/pgha/secrets.json /data/pgha-secrets.json /data/pgdata.pgha",
		Args:          cobra.ExactArgs(3),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			secrets := gateway.SecretOptions{PlanFile: args[0], CopyFile: args[1], Log: printErrors(cmd)}
			_, err := os.Stat(args[2])
			return gateway.PrepareSecrets(cmd.Context(), secrets, err == nil)
		},
	}
}

func printErrors(cmd *cobra.Command) func(message string) {
	return func(message string) { cmd.PrintErrln(message) }
}

func newGatewayCommand() *cobra.Command {
	var o gateway.Options
	cmd := &cobra.Command{
		Use:   "gateway SOCKET ROLE_LABEL",
		Short: "Send an agent's requests to the Kubernetes API server",
		Long: `Runs in the only container of a member's pod that has the service account's token. On a Unix socket
it accepts the requests that the agent needs: reading pods and StatefulSets, setting ROLE_LABEL and
the proxies' label, deleting pods, and creating Events. It also reads and writes the Secrets of
declared roles, and stores rotated passwords. It refuses all other requests, so the database's
container can neither read other Secrets nor change the image of a pod.

It also lets the agent enlarge its own volume claims, up to the size that the StatefulSet allows.
With --secrets, it keeps a copy of the generated Secrets and restores them if they are lost.
When its pod terminates, it removes ROLE_LABEL, and keeps the pod until the Services have followed.

The agent uses the gateway if KUBERNETES_GATEWAY_SOCKET and POD_NAMESPACE are set.`,
		Example:       "  pgha-agent gateway /run/pgha-gateway/socket role",
		Args:          cobra.ExactArgs(2),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			o.Socket = args[0]
			o.RoleLabel = args[1]
			o.Secrets.Log = printErrors(cmd)
			return gateway.Serve(cmd.Context(), o)
		},
	}
	cmd.Flags().StringVar(&o.Lease, "lease", "",
		"also allow the use of the Lease with this `name` as the consensus store")
	cmd.Flags().StringVar(&o.Secrets.PlanFile, "secrets", "",
		"`file` that lists the generated Secrets; see pgha-agent credentials")
	cmd.Flags().StringVar(&o.Secrets.CopyFile, "copy", "", "`file` in which to keep the copy of those Secrets")
	cmd.MarkFlagsRequiredTogether("secrets", "copy")
	return cmd
}

// awaitStore returns when a pod's agent may use the consensus store of c; see kube.CheckStore.
func awaitStore(ctx context.Context, c *config.Config, sigs chan os.Signal) error {
	var final error
	err := retryStartup(ctx, c, sigs, func() error {
		err := kube.CheckStore(ctx, c)
		if errors.Is(err, kube.ErrOutdatedPod) {
			final, err = err, nil
		}
		return err
	})
	return cmp.Or(err, final)
}
