package kube

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// The chart can compare its values with the running cluster only under Helm and the operator. Rendered manifests are
// applied unchecked, so the pods themselves refuse the changes that would split the cluster or stop it.

const (
	// storeAnnotation on a member's pod holds the pgha.kubernetes.store with which the pod was created.
	storeAnnotation = "pgha/store"
	// imageAnnotation on a member's pod lists the major versions in its image, separated by commas, if they are known.
	imageAnnotation = "pgha/image-versions"
	// storeFile in the pod's temporary directory holds the pgha.kubernetes.store with which the agent last started.
	storeFile = "pgha-store"

	storeRemedy = "revert the change; to move to another store, stop all members first with shutdown: true"
)

// checkTemplate returns why no pod may be replaced, or nil. Its arguments are the annotations of the leader's pod, and
// those that new pods would get.
func checkTemplate(leader, template map[string]string) *problem.Problem {
	if running, wanted := leader[storeAnnotation], template[storeAnnotation]; running != wanted && running != "" {
		return new(Codes().New(RolloutBlocked, "the members' pods are not updated, because they use the consensus "+
			"store %q, and new pods would use %q", running, wanted).WithRemedy(storeRemedy))
	}
	data, image := leader[kubeclient.VersionAnnotation], template[imageAnnotation]
	if data != "" && image != "" && image != leader[imageAnnotation] && !slices.Contains(strings.Split(image, ","), data) {
		return new(Codes().New(RolloutBlocked, "the members' pods are not updated, because the cluster runs "+
			"PostgreSQL %s, and the new image has %s", data, image).WithRemedy("set postgresVersion to %s", data))
	}
	return nil
}

// ErrOutdatedPod means that the configuration file names another consensus store than the local pod was created for.
// Waiting would not help, because only a new process reads the file again.
var ErrOutdatedPod = errors.New("the consensus store has changed since this pod was created")

// CheckStore returns an error while a member's pod exists for another consensus store than that of c, because each
// store would elect a primary. It needs the API server only at the first start with this store in the local pod.
func CheckStore(ctx context.Context, c *config.Config) error {
	wanted, file := c.Pgha.Kubernetes.Store, filepath.Join(os.TempDir(), storeFile)
	if last, _ := os.ReadFile(file); wanted == "" || string(last) == wanted {
		return nil
	}
	client, err := kubeclient.InCluster()
	if err == nil {
		err = checkStore(ctx, client, c.Name, wanted)
	}
	if err == nil {
		_ = os.WriteFile(file, []byte(wanted), 0o600) // without it, the next start checks again
	}
	return err
}

// gatewayStartTimeout is how long the gateway's container, which starts after the agent's, may take to listen.
const gatewayStartTimeout = 20 * time.Second

func checkStore(ctx context.Context, client *kubeclient.Client, self, wanted string) error {
	set := kubeclient.PodSet{API: client, Name: kubeclient.StatefulSetOf(self), WithSurplus: true}
	err := set.Refresh(ctx, true)
	for start := time.Now(); errors.Is(err, fs.ErrNotExist) && time.Since(start) < gatewayStartTimeout; {
		if wait.Sleep(ctx, rolePollInterval) {
			err = set.Refresh(ctx, true)
		} else {
			err = ctx.Err()
		}
	}
	if kubeapi.IsStatus(err, http.StatusForbidden) {
		return nil // without the chart's Role, the agents replace no pods either
	} else if err != nil {
		return fmt.Errorf("could not check the consensus store of the other members: %w", err)
	}
	var conflict error
	for _, p := range set.Pods {
		switch other := p.Metadata.Annotations[storeAnnotation]; {
		case other == "" && strings.HasSuffix(wanted, "/"+client.Namespace()+"."+p.Metadata.Labels[kubeclient.ClusterLabel]):
			// Pods of that chart have no annotation, and its default scope was another.
			conflict = errhint.With(fmt.Errorf("pod %s is from chart 0.1.0-rc.2, and does not use the consensus store %q",
				p.Metadata.Name, wanted), "set the value scope to %s-%s, and follow the other upgrade steps in CHANGELOG.md",
				client.Namespace(), p.Metadata.Labels[kubeclient.ClusterLabel])
		case other == "" || other == wanted:
		case p.Metadata.Name == self:
			return errhint.With(fmt.Errorf("%w, from %q to %q", ErrOutdatedPod, other, wanted), storeRemedy)
		default:
			conflict = errhint.With(fmt.Errorf("pod %s uses the consensus store %q, and this one would use %q",
				p.Metadata.Name, other, wanted), storeRemedy)
		}
	}
	return conflict
}
