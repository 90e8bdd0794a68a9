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

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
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
	data, image := leader[versionAnnotation], template[imageAnnotation]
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
	api, err := InCluster()
	if err == nil {
		err = api.checkStore(ctx, c.Name, wanted)
	}
	if err == nil {
		_ = os.WriteFile(file, []byte(wanted), 0o600) // without it, the next start checks again
	}
	return err
}

// gatewayStartTimeout is how long the gateway's container, which starts after the agent's, may take to listen.
const gatewayStartTimeout = 20 * time.Second

func (c *Client) checkStore(ctx context.Context, self, wanted string) error {
	set := podSet{api: c, name: statefulSetOf(self), withSurplus: true}
	err := set.refresh(ctx, true)
	for start := time.Now(); errors.Is(err, fs.ErrNotExist) && time.Since(start) < gatewayStartTimeout; {
		if wait.Sleep(ctx, rolePollInterval) {
			err = set.refresh(ctx, true)
		} else {
			err = ctx.Err()
		}
	}
	if isStatus(err, http.StatusForbidden) {
		return nil // without the chart's Role, the agents replace no pods either
	} else if err != nil {
		return fmt.Errorf("could not check the consensus store of the other members: %w", err)
	}
	var conflict error
	for _, p := range set.pods {
		switch other := p.Metadata.Annotations[storeAnnotation]; {
		case other == "" && strings.HasSuffix(wanted, "/"+c.namespace+"."+p.Metadata.Labels[clusterLabel]):
			// Pods of that chart have no annotation, and its default scope was another.
			conflict = errhint.With(fmt.Errorf("pod %s is from chart 0.1.0-rc.2, and does not use the consensus store %q",
				p.Metadata.Name, wanted), "set the value scope to %s-%s, and follow the other upgrade steps in CHANGELOG.md",
				c.namespace, p.Metadata.Labels[clusterLabel])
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

// leaveTimeout limits how long a removed member delays its shutdown. It covers the delivery of the new settings.
const leaveTimeout = configMapDelay + time.Minute

// Leave returns when the local member may begin to shut down. That is at once, unless a scale-down removes it: a leader
// then switches over to a member that stays, and a standby keeps confirming commits until strict mode has ended.
func Leave(ctx context.Context, env feature.Env, members *admin.Client) {
	c := env.Settings().Config
	api, err := InCluster()
	if c.Pgha.Kubernetes.RoleLabel == "" || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	set := podSet{api: api, name: statefulSetOf(c.Name)}
	for logged := false; ; logged = true {
		lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
		err := set.refresh(lookup, false) // after a failure, the last result remains
		cancel()
		state := cluster.Decode(env.Snapshot(), c.Scope)
		successor, needed := planLeave(state, c.Name, set.names())
		if !needed || isStatus(err, http.StatusNotFound) {
			return
		}
		if !logged {
			env.Log.Info("delaying the shutdown of this removed member until the others no longer need it")
		}
		if successor != "" {
			move := cluster.Move{Leader: c.Name, Candidate: successor, Requester: "scale-down"}
			if _, err := members.Switchover(ctx, state, move, leaveTimeout); err != nil {
				env.Log.Warn("could not switch over before the scale-down; shutting down", zap.Error(err))
				return
			}
		}
		if !wait.Sleep(ctx, retryInterval) {
			return
		}
	}
}

// planLeave reports whether the members in staying still need self, and to which of them it should switch over now.
func planLeave(state *cluster.State, self string, staying []string) (successor string, needed bool) {
	if len(staying) == 0 || slices.Contains(staying, self) || state.Config.Pause {
		return "", false
	}
	leaves := func(m cluster.Member) bool {
		return !slices.Contains(staying, m.Name) || !state.IsLeader(m) && m.ReplicationState != "streaming"
	}
	remaining := slices.DeleteFunc(slices.Clone(state.Members), leaves)
	successors := slices.DeleteFunc(state.Eligible(cluster.Move{}), leaves)
	switch leader := state.Leader.Name; {
	case leader == self && len(successors) > 0:
		return successors[0].Name, true
	case len(remaining) == 0: // they are restarting, and could not lead without the last commits
		return "", true
	case leader == self: // one of them becomes synchronous when the other removed members have stopped
		return "", slices.ContainsFunc(remaining, func(m cluster.Member) bool {
			return !m.Member.Tags.NoFailover && !m.Member.Tags.NoSync
		})
	case leader != "" && !slices.Contains(staying, leader) && len(successors) == 0:
		return "", false
	}
	copies := slices.DeleteFunc(remaining, func(m cluster.Member) bool {
		return m.Member.Tags.NoSync && !state.IsLeader(m)
	})
	return "", state.Config.StrictSync() && len(copies) < 2
}

const (
	// routeDelay is how long Kubernetes gets to remove a pod from the Services of all nodes.
	routeDelay = 3 * time.Second
	// successorTimeout limits how long a terminating pod waits for another one to get its role.
	successorTimeout = 10 * time.Second
)

// LeaveServices removes roleLabel from the local pod if that is terminating, and waits for routeDelay. The Services
// ignore termination, so they would otherwise route to the pod until after its address is gone. A connection attempt
// then gets no response, whereas a pod that still exists refuses it.
//
// It first waits for a successor. kube-proxy can drop a connection attempt, with all its retransmissions, at the moment
// when an empty Service gets an endpoint (kubernetes/kubernetes#48719).
func (c *Client) LeaveServices(ctx context.Context, roleLabel string) error {
	var self pod
	err := c.call(ctx, http.MethodGet, podsPath, c.pod, "", nil, &self)
	if err != nil || !self.missingOrTerminating() {
		return err
	}
	set, role := podSet{api: c, name: statefulSetOf(c.pod)}, self.Metadata.Labels[roleLabel]
	hasRole := func(p pod) bool { return p.Metadata.Labels[roleLabel] == role }
	for start := time.Now(); role != "" && time.Since(start) < successorTimeout && set.refresh(ctx, true) == nil; {
		others := slices.DeleteFunc(set.pods, pod.missingOrTerminating)
		if len(others) == 0 || slices.ContainsFunc(others, hasRole) || !wait.Sleep(ctx, proxyProbeInterval) {
			break
		}
	}
	err = c.setLabel(ctx, &self, roleLabel, "")
	wait.Sleep(ctx, routeDelay)
	return err
}
