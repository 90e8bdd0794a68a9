package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
	webui "github.com/pgha/pgha/internal/feature/ui"
)

func newUICmd(a *app) *cobra.Command {
	p := &plugin{app: a}
	var port uint16
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Show the clusters of the Kubernetes operator in a browser",
		Long: `Serve the web UI's page of clusters on this machine until you press Ctrl-C. It shows the status of
the PghaCluster resources in all namespaces, which it reads with kubectl and your kubeconfig.

You need the right to list pghaclusters. The address contains a token, so do not share it.`,
		Example: `  pghactl ui
  pghactl ui --context production -n shop`,
		Args: argsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if isSet(cmd, "cluster", "pod", "scope", "dcs-url", "dcs", "config-file") {
				return errhint.With(usagef("ui lists all clusters of the operator, and cannot select one"),
					"use only --kubeconfig, --context and -n to select them")
			}
			return p.serveUI(cmd.Context(), port)
		},
	}
	f := cmd.Flags()
	f.StringVar(&p.kubeconfig, "kubeconfig", "", "kubeconfig file")
	f.StringVar(&p.context, "context", "", "kubeconfig context")
	f.StringVarP(&p.namespace, "namespace", "n", "", "Kubernetes namespace (default: all)")
	f.Uint16Var(&port, "port", 0, "port on 127.0.0.1 (default: any free one)")
	return cmd
}

// serveUI serves the page of clusters until ctx ends. It fails at once if the user cannot list them.
func (p *plugin) serveUI(ctx context.Context, port uint16) error {
	var terminal io.Reader
	if p.env.stdinTTY {
		terminal = p.env.stdin // a credential plugin may prompt
	}
	if _, err := p.listResources(ctx, terminal); err != nil {
		return err
	}
	page := webui.NewOperatorPage(webui.OperatorOptions{
		Version: p.env.version, Namespace: p.namespace,
		List: func(ctx context.Context) ([]byte, error) { return p.listResources(ctx, nil) },
		Kubectl: func(namespace string, args ...string) string {
			other := *p
			other.namespace = namespace
			return other.commandLine("kubectl", args...)
		},
	})
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return errhint.With(fmt.Errorf("could not serve the page: %w", err), "choose another --port, or omit it")
	}
	address := "http://" + listener.Addr().String() + page.Target()
	if err := p.result(map[string]string{"url": address}, "%s", address); err != nil {
		return errors.Join(err, listener.Close())
	}
	p.env.infof("Open this address in a browser. Press Ctrl-C to stop.")
	server := &http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("could not serve the page: %w", err)
	}
	return nil
}

// listResources returns the PghaCluster resources as JSON. If terminal is not nil, kubectl can interact with the user.
func (p *plugin) listResources(ctx context.Context, terminal io.Reader) ([]byte, error) {
	args := []string{"get", "pghaclusters.pgha.github.io", "--output", "json"}
	hint := "check that the operator is installed, and that you may list pghaclusters"
	if p.namespace == "" {
		args = append(args, "--all-namespaces")
		hint += " in all namespaces; or select one with -n"
	}
	get := p.kubectl(ctx, args...)
	if terminal != nil {
		get.Stdin, get.Stderr = terminal, p.env.stderr
	}
	out, err := get.Output()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return out, nil
	case ctx.Err() != nil:
		err, hint = ctx.Err(), "check the connection to the API server"
	case !exited:
		hint = "install kubectl"
	case len(exit.Stderr) > 0:
		lines := strings.Split(strings.TrimSpace(string(exit.Stderr)), "\n")
		err = errors.New(lines[len(lines)-1])
	}
	return nil, errhint.With(fmt.Errorf("could not list the clusters with kubectl: %w", err), "%s", hint)
}
