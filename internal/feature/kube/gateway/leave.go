package gateway

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

const (
	// routeDelay is how long Kubernetes gets to remove a pod from the Services of all nodes.
	routeDelay = 3 * time.Second
	// successorTimeout limits how long a terminating pod waits for another one to get its role.
	successorTimeout  = 10 * time.Second
	successorInterval = 400 * time.Millisecond
)

// leaveServices removes the role label from the local pod if that is terminating, and waits for routeDelay. The
// Services ignore termination, so they would otherwise route to the pod until after its address is gone. A connection
// attempt then gets no response, whereas a pod that still exists refuses it.
//
// It first waits for a successor. kube-proxy can drop a connection attempt, with all its retransmissions, at the moment
// when an empty Service gets an endpoint (kubernetes/kubernetes#48719).
func (g *gateway) leaveServices(ctx context.Context) error {
	var self kubeclient.Pod
	err := g.api.Call(ctx, http.MethodGet, kubeclient.PodsPath, g.pod, "", nil, &self)
	if err != nil || !self.MissingOrTerminating() {
		return err
	}
	set := kubeclient.PodSet{API: g.api, Name: kubeclient.StatefulSetOf(g.pod)}
	role := self.Metadata.Labels[g.roleLabel]
	hasRole := func(p kubeclient.Pod) bool { return p.Metadata.Labels[g.roleLabel] == role }
	for start := time.Now(); role != "" && time.Since(start) < successorTimeout && set.Refresh(ctx, true) == nil; {
		others := slices.DeleteFunc(set.Pods, kubeclient.Pod.MissingOrTerminating)
		if len(others) == 0 || slices.ContainsFunc(others, hasRole) || !wait.Sleep(ctx, successorInterval) {
			break
		}
	}
	err = g.api.SetLabel(ctx, &self, g.roleLabel, "")
	wait.Sleep(ctx, routeDelay)
	return err
}
