package agent

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// failsafeCall is what this leader says when it asks for promises.
func (a *Agent) failsafeCall(v *election.View, round uint64) (call client.FailsafeCall) {
	a.facts.With(func(f *server.Facts) {
		call = client.FailsafeCall{
			Name: f.Config.Name, ConnURL: f.ServerURL(),
			APIURL: server.APIURL(f.Config),
			Extra: restapi.FailsafeExtra{
				TTLMillis: max(v.Own.TTL, v.Policy.TTL).Milliseconds(), Epoch: f.Known.Cluster.LeaderEpoch.Epoch, Round: round,
				Scope: f.Config.Scope, LeaderRevision: v.Own.Revision,
			},
			Slots: map[string]election.LSN{},
		}
		positions, _ := f.SlotPositions(f.Local.Slots, f.Local.LSN)
		for _, s := range positions {
			call.Slots[s.Name] = s.LSN
		}
	})
	return call
}

// hearMembers takes up how far the members are that promised. Their keys do not say it now.
func hearMembers(f *server.Facts, answers []client.FailsafeAnswer) {
	f.Lock()
	defer f.Unlock()
	members := slices.Clone(f.Known.Cluster.Members) // decisions refer to those before
	for i := range members {
		for _, got := range answers {
			if got.Name == members[i].Name {
				members[i].XlogLocation = max(members[i].XlogLocation, got.LSN)
			}
		}
	}
	f.Known.Cluster.Members = members
}

// Failsafe answers a primary that cannot reach the store: it may go on if this member promises not to race
// for as long as it relies on that.
func (a *Agent) Failsafe(ctx context.Context, req restapi.FailsafeRequest) (reply restapi.Reply, lsn election.LSN) {
	if name, scope := a.name(), a.facts.CurrentSettings().Config.Scope; req.To != "" && req.To != name || req.Scope != "" && req.Scope != scope {
		// The caller has an old address: its word would count as that of the member that it means.
		return restapi.Refused(http.StatusServiceUnavailable, fmt.Sprintf("this is %s of %s", name, scope)), 0
	}
	v, why := a.m.Promise(ctx, req.Name, req.ReceivedAt, req.TTL)
	switch {
	case v.Own.Held() && v.Local.Role == election.RolePrimary:
		return restapi.FailsafeIAmLeader(), 0
	case !v.Policy.FailsafeMode && len(v.Store.Cluster.Failsafe) == 0:
		return restapi.FailsafeOff(), 0
	case why != "":
		a.Log.Warn("failsafe: no promise given", zap.String("to", req.Name), zap.String("why", why))
		return restapi.Refused(http.StatusServiceUnavailable, why), 0
	}
	if v.Local.Role == election.RoleStandby {
		lsn = v.Local.LSN
		a.facts.With(func(f *server.Facts) { hearSlots(f, req.Slots) })
	}
	return restapi.FailsafeAccepted(), lsn
}

// hearSlots takes up how far the users of the leader's slots are while the store does not say it (row R-110). Its next news replaces that.
// Callers hold the facts.
func hearSlots(f *server.Facts, said map[string]election.LSN) {
	if len(said) == 0 {
		return
	}
	heard := make([]election.SlotPosition, 0, len(said))
	for _, name := range slices.Sorted(maps.Keys(said)) {
		heard = append(heard, election.SlotPosition{Name: name, LSN: said[name]})
	}
	f.Known.Cluster.Status.Slots = heard
}
