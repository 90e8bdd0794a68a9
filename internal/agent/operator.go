package agent

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/agent/peer"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/restapi"
)

var (
	_ restapi.Node              = (*Agent)(nil)
	_ restapi.HeartbeatObserver = (*Agent)(nil)
)

// State is the last published snapshot.
func (a *Agent) State() *restapi.State { return a.published.Load().state }

// LeaderUntil is until when this member may show itself as the primary.
func (a *Agent) LeaderUntil() election.Instant { return a.m.ServeUntil() }

// Heartbeat notes that a voter heard this leader: the last question of it that was answered here was asked at or after heard.
func (a *Agent) Heartbeat(from string, revision int64, heard election.Instant) {
	a.m.HeardBy(from, revision, heard)
}

// HandsOff leaves a paused server to the next agent.
func (a *Agent) HandsOff(ctx context.Context) {
	if a.Paused() {
		a.m.HandsOff(ctx)
	}
}

// Now is the clock of the lease.
func (a *Agent) Now() election.Instant { return a.world.Now() }

// freshTime is how long an answer waits for a look at the server: who races waits for no answer longer than peer.ProbeTimeout, and a
// server that is starting takes longer to look at.
const freshTime = peer.ProbeTimeout / 2

// Fresh looks at the server once more and returns the state after it.
func (a *Agent) Fresh(ctx context.Context) *restapi.State {
	ch := a.server.NextObservation()
	a.m.LookSoon()
	select {
	case <-ch:
		a.publish()
	case <-ctx.Done():
	case <-time.After(freshTime):
		a.publish()
	}
	return a.State()
}

// Cluster loads the consensus store's content now.
func (a *Agent) Cluster(ctx context.Context) (restapi.ClusterView, error) {
	s, err := a.store.Load(ctx)
	if err != nil {
		return restapi.ClusterView{}, err
	}
	view := restapi.ClusterView{Cluster: dcs.Decode(s), Members: make(map[string]json.RawMessage)}
	for _, kv := range s.KVs {
		if len(kv.Key) > len(dcs.PrefixMembers) && kv.Key[:len(dcs.PrefixMembers)] == dcs.PrefixMembers {
			view.Members[kv.Key[len(dcs.PrefixMembers):]] = kv.Value
		}
	}
	a.facts.With(func(f *server.Facts) {
		view.Scope = f.Config.Scope
		view.Pause = f.Dynamic.Pause
		view.StandbyCluster = f.Dynamic.StandbyCluster != nil
		if f.Dynamic.SynchronousMode != config.SyncOff {
			view.SynchronousMode = f.Dynamic.SynchronousMode.String()
		}
	})
	return view, nil
}

// PatchConfig merges a patch into the dynamic configuration, by compare and swap.
func (a *Agent) PatchConfig(ctx context.Context, patch json.RawMessage) restapi.Reply {
	var p map[string]any
	if err := json.Unmarshal(patch, &p); err != nil {
		return restapi.Invalid("the patch is not a JSON object: " + err.Error())
	}
	s, err := a.store.Load(ctx)
	if err != nil {
		return restapi.Failed(err)
	}
	kv, ok := s.Get(dcs.KeyConfig)
	if !ok {
		return restapi.ConfigMissing()
	}
	next, different, err := config.Patch(kv.Value, p)
	if err != nil {
		return restapi.Invalid(err.Error())
	}
	if !different {
		return restapi.ConfigDocument(kv.Value)
	}
	return a.storeConfig(ctx, kv.Value, next, dcs.ReplaceConfig(kv.ModRevision, next))
}

// PutConfig replaces the dynamic configuration.
func (a *Agent) PutConfig(ctx context.Context, doc json.RawMessage) restapi.Reply {
	var before json.RawMessage
	a.facts.With(func(f *server.Facts) { before = f.RawConfig })
	return a.storeConfig(ctx, before, doc, dcs.PutConfig(doc))
}

func (a *Agent) storeConfig(ctx context.Context, before, doc []byte, txn dcs.Txn) restapi.Reply {
	change := admin.ConfigChange{Before: before, After: doc}
	a.facts.With(func(f *server.Facts) { change.Cluster, change.InEffect = f.Known.Cluster, new(f.Dynamic) })
	if finding, rejected := admin.ValidateConfig(change).First(admin.SeverityError); rejected {
		return restapi.Invalid(finding.String())
	}
	res, err := a.store.Apply(ctx, txn)
	switch {
	case errors.Is(err, dcs.ErrUnknownOutcome):
		return restapi.WriteUnconfirmed()
	case err != nil:
		return restapi.WriteFailed()
	case !res.Done:
		return restapi.Conflict()
	}
	a.poke()
	return restapi.ConfigDocument(doc)
}

// Switchover writes the request, and waits for its outcome unless it is scheduled.
func (a *Agent) Switchover(ctx context.Context, req restapi.SwitchoverRequest) restapi.Reply {
	if a.view().Job.Kind == election.JobHandOver {
		return restapi.InProgress("switchover") // another request would void the one that is carried out
	}
	s, err := a.store.Load(ctx)
	if err != nil {
		return restapi.Failed(err)
	}
	c := cluster.Decode(s, a.facts.CurrentSettings().Config.Scope)
	if leader, _ := c.Find(c.Leader.Name); req.IsSwitchover() && !c.Failover.IsZero() && c.Failover.ScheduledAt.IsZero() && leader.State == election.StateStopping {
		return restapi.InProgress("switchover")
	}
	adopted, err := a.adoptLost(ctx, c.Cluster, req)
	if err != nil {
		return restapi.Failed(err)
	}
	if !adopted { // else the server is yet to start
		if refused := a.precheck(ctx, c, req); refused != nil {
			return *refused
		}
	}
	request := election.FailoverRequest{Leader: req.Leader, Candidate: req.Candidate, ScheduledAt: req.ScheduledAt}
	begun := time.Now()
	res, err := a.store.Apply(ctx, dcs.WriteFailover(request))
	switch {
	case errors.Is(err, dcs.ErrUnknownOutcome) && !req.ScheduledAt.IsZero():
		return req.StatusUnknown(time.Since(begun))
	case errors.Is(err, dcs.ErrUnknownOutcome): // it may be carried out all the same
	case err != nil:
		return req.WriteFailed()
	}
	if !req.ScheduledAt.IsZero() {
		return req.Scheduled()
	}
	return a.awaitSwitchover(ctx, c.Leader, req, begun, res.Revision)
}

// adoptLost names the system in a store that was lost, when an operator names this member to lead it: a standby does not
// do that unasked, since the primary may only be late.
func (a *Agent) adoptLost(ctx context.Context, c election.Cluster, req restapi.SwitchoverRequest) (adopted bool, err error) {
	v := a.view()
	v.Store.Cluster = c
	if req.IsSwitchover() || req.Candidate != v.Self.Name || !election.MayNameSystem(*v) {
		return false, nil
	}
	res, err := a.store.Apply(ctx, a.m.Adopt(v))
	return res.Done, err
}

// promotionWait is how long the answer to a switchover is held back for the new leader to serve.
const promotionWait = 3 * time.Second

// awaitSwitchover follows the store's news until the leader changed or the request is gone. It was written at a revision, zero: that is not known.
func (a *Agent) awaitSwitchover(ctx context.Context, old election.Leader, req restapi.SwitchoverRequest, begun time.Time, written int64) restapi.Reply {
	patience := 2 * max(10*time.Second, a.facts.CurrentSettings().Dynamic.LoopWait)
	wctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var changed time.Time
	for {
		var now election.Cluster
		var seen int64
		a.facts.With(func(f *server.Facts) { now, seen = f.Known.Cluster, f.Known.Revision })
		if l := now.Leader; l.Present && l.ModRevision > old.ModRevision && l.Name != old.Name {
			if changed.IsZero() {
				changed = time.Now()
			}
			if m, _ := now.Member(l.Name); m.Role == "primary" || m.Role == restapi.RoleStandbyLeader || time.Since(changed) > promotionWait {
				return req.Succeeded(l.Name)
			}
		}
		why := a.Journal.RefusalSince(begun)
		if why == "" && written != 0 && seen >= written && now.Leader.Present {
			why = now.Leader.Name + " refused it, and its log says why"
		}
		if why != "" && now.Leader.Name == old.Name && now.Failover.IsZero() {
			return req.Failed().Because(why)
		}
		if !host.Sleep(wctx, 20*time.Millisecond) {
			return req.StatusUnknown(time.Since(begun))
		}
	}
}

// CancelSwitchover drops a scheduled switchover.
func (a *Agent) CancelSwitchover(ctx context.Context) restapi.Reply {
	s, err := a.store.Load(ctx)
	if err != nil {
		return restapi.Failed(err)
	}
	c := dcs.Decode(s)
	if c.Failover.IsZero() || c.Failover.ScheduledAt.IsZero() {
		return restapi.NoSwitchoverScheduled()
	}
	res, err := a.store.Apply(ctx, dcs.ClearFailover(c.Failover.ModRevision))
	switch {
	case err != nil:
		return restapi.Failed(err)
	case !res.Done:
		return restapi.Conflict()
	}
	return restapi.SwitchoverCancelled()
}

// ask hands a command to the rules and waits for its outcome.
func (a *Agent) ask(ctx context.Context, c election.Command) (string, error) {
	id, answer := a.command(c)
	select {
	case out := <-answer:
		return out, nil
	case <-ctx.Done():
		a.m.FinishCommand(id, "given up")
		return "", ctx.Err()
	}
}

// command hands a command to the rules.
func (a *Agent) command(c election.Command) (id uint64, answer <-chan string) {
	c.ID, answer = a.outcomes.expect()
	c.Asked = a.Now()
	a.facts.With(func(f *server.Facts) { f.AddCommand(c) })
	a.poke()
	return c.ID, answer
}

// Reload asks the main loop to read the local configuration again.
func (a *Agent) Reload(context.Context) restapi.Reply {
	if err := a.ReloadNow(); err != nil {
		return restapi.ReloadFailed(err)
	}
	return restapi.ReloadScheduled()
}

// reinitPatience is how long the answer to a request for a fresh copy is held back for the first look. Clients wait for ten seconds.
const reinitPatience = 8 * time.Second

// Reinitialize asks for a fresh copy of the data. It answers when the copy is begun, or when it is refused.
func (a *Agent) Reinitialize(ctx context.Context, req restapi.ReinitializeRequest) restapi.Reply {
	v := a.view()
	switch {
	case v.Own.Held() || v.Store.Cluster.Leader.Name == v.Self.Name:
		return restapi.ReinitializeLeader()
	case !v.Store.Cluster.Leader.Present:
		return restapi.ReinitializeNoLeader()
	case v.Job.Kind != election.JobNone && !req.Force:
		return restapi.InProgress(string(v.Job.Kind))
	case v.Job.Kind != election.JobNone:
		a.m.CancelJob("reinitialize was asked for with force")
	}
	_, answer := a.command(election.Command{Kind: election.CommandReinit, FromLeader: req.FromLeader})
	select {
	case why := <-answer:
		if why != "" {
			return restapi.NotPossible("reinitialize refused, the data stays as it is: " + why)
		}
	case <-ctx.Done():
	case <-time.After(reinitPatience): // it looks on, and says in `list` what it finds
	}
	return restapi.ReinitializeStarted()
}

// CaughtUp waits until the standby has received the log up to lsn.
func (a *Agent) CaughtUp(ctx context.Context, lsn election.LSN) (election.LSN, bool) {
	for {
		got, err := a.pg.ReceivedLSN(ctx)
		if err == nil && got >= lsn {
			return got, true
		}
		if errors.Is(ctx.Err(), context.Canceled) || !host.Sleep(ctx, member.PollEvery) {
			return got, false
		}
	}
}
