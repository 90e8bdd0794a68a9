package agentcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/feature/kube"
)

const credentialsTimeout = 2 * time.Minute

func newCredentialsCommand() *cobra.Command {
	var clusterSecret string
	cmd := &cobra.Command{
		Use:   "credentials [SECRET KEY...]",
		Short: "Generate missing passwords in a Kubernetes Secret",
		Long: `Runs in a pod before the agent starts, and generates a password for each KEY that the Secret does
not contain. Existing keys are not changed. The service account needs the verbs get and patch on
the Secrets.`,
		Example:       "  pgha-agent credentials --cluster-secret pg-pgha-cluster-secret pg-pgha-credentials superuser standby",
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 || len(args) == 0 && clusterSecret == "" {
				return errors.New("nothing to generate: name a Secret and its keys, or use --cluster-secret")
			}
			api, err := kube.InCluster()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), credentialsTimeout)
			defer cancel()
			for {
				err := fillSecrets(ctx, cmd, api, clusterSecret, args)
				refused, responded := errors.AsType[*kube.StatusError](err)
				_, invalid := errors.AsType[*pki.Error](err)
				if err == nil || invalid || responded && refused.Code < http.StatusInternalServerError {
					return err
				}
				cmd.PrintErrln("could not reach the Kubernetes API server; retrying:", err)
				select {
				case <-ctx.Done():
					return err
				case <-time.After(time.Second):
				}
			}
		},
	}
	cmd.Flags().StringVar(&clusterSecret, "cluster-secret", "",
		`Secret in which to generate the key "secret", and to keep its CA in "ca.crt"`)
	return cmd
}

func fillSecrets(ctx context.Context, cmd *cobra.Command, api *kube.Client, clusterSecret string, args []string) error {
	if clusterSecret != "" {
		if err := api.UpdateSecret(ctx, clusterSecret, completeClusterSecret); err != nil {
			return err
		}
	}
	if len(args) == 0 {
		return nil
	}
	made, err := api.FillSecret(ctx, args[0], args[1:])
	if len(made) > 0 {
		cmd.Println("generated passwords in Secret", args[0]+":", fmt.Sprint(made))
	}
	return err
}

// completeClusterSecret returns the keys to write, if the secret is missing or ca.crt does not match it.
func completeClusterSecret(data map[string][]byte) (map[string][]byte, error) {
	secret := cmp.Or(string(data["secret"]), pki.NewSecret())
	identity, err := pki.Load(pki.Options{Secret: secret})
	if err != nil || bytes.Equal(identity.BundlePEM(), data["ca.crt"]) {
		return nil, err
	}
	return map[string][]byte{"secret": []byte(secret), "ca.crt": identity.BundlePEM()}, nil
}
