// Package operator manages pgha clusters that are described by PghaCluster resources. It renders the embedded Helm
// chart with a resource's spec as the values, applies the result, and reports the state in the resource's status. It
// takes no part in failover, and never connects to a member.
package operator

import (
	"context"
	"fmt"
	"net/http"

	"github.com/go-logr/zapr"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/pgha/pgha/deploy/helm"
	"github.com/pgha/pgha/internal/base/buildinfo"
)

// workers is the number of resources that are reconciled at the same time.
const workers = 4

// options holds the flags.
type options struct {
	image                  image
	minMembers, maxMembers int64
	namespaces             []string // empty for all
}

// Execute parses the command line, and runs the operator until the process receives SIGTERM or SIGINT.
func Execute() error {
	var o options
	cmd := &cobra.Command{
		Use:           "pgha-operator",
		Short:         "Manage PghaCluster resources",
		Example:       "  pgha-operator --image-repository registry.example.com/pgha --min-members 2 --max-members 5",
		Version:       buildinfo.Version(),
		Args:          cobra.NoArgs,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE:          func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), o) },
	}
	f := cmd.Flags()
	f.StringVar(&o.image.Repository, "image-repository", "pgha", "image of new clusters that name none")
	f.StringVar(&o.image.Tag, "image-tag", "", "its tag (default: the chart's appVersion)")
	f.Int64Var(&o.minMembers, "min-members", 1, "smallest number of members of a cluster")
	f.Int64Var(&o.maxMembers, "max-members", 20, "largest number of members of a cluster")
	f.StringSliceVar(&o.namespaces, "namespaces", nil, "manage only the resources in these namespaces (default: all)")
	return cmd.ExecuteContext(ctrl.SetupSignalHandler())
}

func run(ctx context.Context, o options) error {
	if o.minMembers < 1 || o.maxMembers < o.minMembers {
		return fmt.Errorf("--min-members=%d must be between 1 and --max-members=%d", o.minMembers, o.maxMembers)
	}
	log, err := zap.NewProduction(zap.AddStacktrace(zap.PanicLevel))
	if err != nil {
		return err
	}
	ctrl.SetLogger(zapr.NewLogger(log))
	config, err := ctrl.GetConfig()
	if err != nil {
		return fmt.Errorf("could not find a Kubernetes cluster; run in a pod, or set KUBECONFIG: %w", err)
	}
	if config.Proxy == nil { // the API server is inside the cluster, so HTTPS_PROXY does not apply
		config.Proxy = http.ProxyURL(nil)
	}
	r, err := newReconciler(config, helm.Files, o)
	if err != nil {
		return err
	}
	return serve(ctx, config, r, ctrl.Options{HealthProbeBindAddress: ":8081"})
}
