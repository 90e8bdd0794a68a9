package agent

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// failsafeCall builds the request with which the leader collects failsafe promises.
func (a *Agent) failsafeCall(v *election.View, round uint64) (call api.FailsafeRequest) {
	a.facts.With(func(f *server.Facts) {
		call = api.FailsafeRequest{
			Name: f.Config.Name, ConnURL: f.ServerURL(),
			APIURL: server.APIURL(f.Config),
			Extra: api.FailsafeExtra{
				TTLMillis: max(v.LeaderLease.TTL, v.Policy.TTL).Milliseconds(),
				Epoch:     f.Known.Cluster.LeaderEpoch.Epoch,
				Round:     round,
				Scope:     f.Config.Scope, LeaderRevision: v.LeaderLease.Revision, Unarchived: f.Unarchived(),
			},
			Slots: map[string]pgstate.LSN{},
		}
		positions, _ := f.SlotPositions(f.Local.Slots, f.Local.LSN)
		for _, s := range positions {
			call.Slots[s.Name] = s.LSN
		}
	})
	return call
}

// recordMemberPositions records the WAL positions in failsafe responses, because the member keys are not updated while
// the store is unreachable. The caller must hold the lock.
func recordMemberPositions(f *server.Facts, responses []client.FailsafeResult) {
	members := slices.Clone(f.Known.Cluster.Members) // earlier views still refer to the old slice
	for i := range members {
		for _, got := range responses {
			if got.Name == members[i].Name {
				members[i].XlogLocation = max(members[i].XlogLocation, got.LSN)
			}
		}
	}
	f.Known.Cluster.Members = members
}

// Failsafe handles a request from a primary that cannot reach the store. The primary may keep running if this member
// promises not to enter the leader race for as long as the primary relies on the promise.
func (a *Agent) Failsafe(ctx context.Context, req api.FailsafeRequest) (reply api.Reply, lsn pgstate.LSN) {
	name, scope := a.name(), a.facts.CurrentSettings().Config.Scope
	if req.Extra.To != "" && req.Extra.To != name || req.Extra.Scope != "" && req.Extra.Scope != scope {
		// The caller used a stale address and would attribute the response to a different member.
		return api.Refused(http.StatusServiceUnavailable,
			fmt.Sprintf("request reached the wrong member: this is member %s of cluster %s", name, scope)), 0
	}
	v, reason := a.m.Promise(ctx, req.Name, req.ReceivedAt, time.Duration(req.Extra.TTLMillis)*time.Millisecond)
	switch {
	case v.LeaderLease.Held() && v.Local.Role == pgstate.RolePrimary:
		return api.FailsafeIAmLeader(), 0
	case !v.Policy.FailsafeMode && len(v.Store.Cluster.Failsafe) == 0:
		return api.FailsafeOff(), 0
	case reason != "":
		a.Log.Warn("refused the primary's failsafe request", zap.String("to", req.Name), zap.String("why", reason))
		return api.Refused(http.StatusServiceUnavailable, reason), 0
	}
	if v.Local.Role == pgstate.RoleStandby {
		lsn = v.Local.LSN
		a.facts.With(func(f *server.Facts) {
			recordSlotPositions(f, req.Slots)
			if req.Extra.Unarchived != 0 { // the archive slot follows that position
				f.Known.Cluster.Status.Unarchived = req.Extra.Unarchived
			}
		})
	}
	return api.FailsafeAccepted(), lsn
}

// recordSlotPositions records the leader's slot positions while the store is unreachable (row R-110). The next update
// from the store replaces them. The caller must hold the lock of f.
func recordSlotPositions(f *server.Facts, positions map[string]pgstate.LSN) {
	if len(positions) == 0 {
		return
	}
	slots := make([]election.SlotPosition, 0, len(positions))
	for _, name := range slices.Sorted(maps.Keys(positions)) {
		slots = append(slots, election.SlotPosition{Name: name, LSN: positions[name]})
	}
	f.Known.Cluster.Status.Slots = slots
}
