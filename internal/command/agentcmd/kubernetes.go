package agentcmd

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/feature/kube"
)

const credentialsTimeout = 2 * time.Minute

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
			api, err := kube.InCluster()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), credentialsTimeout)
			defer cancel()
			secrets := api.ReconcileSecrets(args[0], args[1], func(message string) { cmd.PrintErrln(message) })
			_, err = os.Stat(args[2])
			for hasData, reported := err == nil, false; ; {
				switch err = secrets.Prepare(ctx, hasData); {
				case errors.Is(err, kube.ErrSecretLost): // another member may restore it
					if !reported {
						secrets.Report(ctx, err.Error())
					}
					reported = true
				case apiUnavailable(err):
					cmd.PrintErrln("could not reach the Kubernetes API server; retrying:", err)
				default:
					return err
				}
				select {
				case <-ctx.Done():
					return err
				case <-time.After(time.Second):
				}
			}
		},
	}
}

func apiUnavailable(err error) bool {
	status, responded := errors.AsType[*kube.StatusError](err)
	_, failed := errors.AsType[*url.Error](err)
	return failed || responded && status.Code >= http.StatusInternalServerError
}
