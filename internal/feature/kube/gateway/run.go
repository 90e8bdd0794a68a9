package gateway

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// prepareTimeout limits PrepareSecrets. Kubernetes then starts the init container again.
const prepareTimeout = 2 * time.Minute

// SecretOptions locates the generated Secrets of a cluster.
type SecretOptions struct {
	// PlanFile holds a SecretPlan, and CopyFile the member's copy of those Secrets.
	PlanFile, CopyFile string
	Log                func(message string)
}

// Options configures Serve.
type Options struct {
	// Socket is the path of the Unix socket.
	Socket    string
	RoleLabel string
	// Lease names the Lease that is the consensus store, if there is one.
	Lease string
	// Secrets is ignored if its PlanFile is empty.
	Secrets SecretOptions
}

// Serve performs the agent's requests until SIGTERM or SIGINT arrives. If the pod is terminating, it then waits until
// the Services no longer route to it.
func Serve(ctx context.Context, o Options) error {
	api, err := kubeclient.InCluster()
	if err != nil {
		return err
	}
	serving, cancel := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer cancel()
	if err := os.Remove(o.Socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not remove the previous socket: %w", err)
	}
	listener, err := (&net.ListenConfig{}).Listen(serving, "unix", o.Socket)
	if err != nil {
		return err
	}
	g := &gateway{api: api, pod: localPod(), roleLabel: o.RoleLabel, lease: o.Lease}
	if o.Secrets.PlanFile != "" {
		g.secrets = newSecretReconciler(api, g.pod, o.Secrets)
		go g.secrets.run(serving)
	}
	server := &http.Server{Handler: g.handler(), ReadHeaderTimeout: 5 * time.Second}
	context.AfterFunc(serving, func() { _ = server.Close() })
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return g.leaveServices(ctx)
}

// PrepareSecrets completes the Secrets without which a member cannot start, and generates them for a new cluster.
// hasData is set if an agent has run on the volume before. It waits for the API server, and for another member to
// restore a lost Secret.
func PrepareSecrets(ctx context.Context, o SecretOptions, hasData bool) error {
	api, err := kubeclient.InCluster()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	secrets := newSecretReconciler(api, localPod(), o)
	reported := false
	for {
		err := secrets.prepare(ctx, hasData)
		switch {
		case errors.Is(err, errSecretLost):
			if !reported {
				secrets.report(ctx, err.Error())
			}
			reported = true
		case apiUnavailable(err):
			o.Log("could not reach the Kubernetes API server; retrying: " + err.Error())
		default:
			return err
		}
		if !wait.Sleep(ctx, time.Second) {
			return err
		}
	}
}

func localPod() string {
	name, _ := os.Hostname() // without it, all changes that are limited to the local pod are refused
	return name
}

func apiUnavailable(err error) bool {
	if status, ok := errors.AsType[*kubeapi.StatusError](err); ok {
		return status.Code >= http.StatusInternalServerError || status.Code == http.StatusTooManyRequests
	}
	_, failed := errors.AsType[*url.Error](err)
	return failed
}
