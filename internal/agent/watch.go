package agent

import (
	"context"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/restapi"
)

// watchStore turns what the store delivers into facts. It waits until it is settled whether the
// fencer's token is a leader lease, so that no decision is made about a running primary before.
func (a *Agent) watchStore(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-a.settled:
	}
	checked := false
	var vanished []election.Leader
	for u := range a.store.Watch(ctx) {
		vanished = append(vanished, dcs.VanishedLeaders(u.Vanished)...)
		if u.Err != nil {
			a.m.StoreTrouble(u.Err)
			continue
		}
		if !checked {
			if err := a.namesakes.refuse(ctx, u.Snapshot); err != nil {
				return err
			}
			checked = true
		}
		a.takeSnapshot(u.Snapshot, vanished)
		vanished = nil
	}
	return ctx.Err()
}

// takeSnapshot makes a snapshot the present one.
func (a *Agent) takeSnapshot(s dcs.Snapshot, vanished []election.Leader) {
	c := dcs.Decode(s)
	var back, leads bool
	var lost []string
	conf, there := s.Get(dcs.KeyConfig)
	feedback, copied := false, 0
	a.facts.with(func(f *facts) { feedback, copied = f.givesFeedback(), len(f.SlotsToCopy()) })
	a.m.Snapshot(&c, conf.Value, vanished, func(is member.Stored) (dynamicChanged bool) {
		f := &a.facts
		if back, leads = is.Back, f.Leader().Held(); back {
			lost = f.lostWords(&is.Before)
		}
		first := f.snapshot.Revision == 0
		f.snapshot = s
		if first && !there && !c.Leader.Present {
			f.forgetPause()
		}
		// The leader has a stranger of the same name, or a standby with logical slots streams from here; or that is over.
		if f.Upstream.CallMe != callMe(f.cfg, &c, f.Upstream.Name) || feedback != f.givesFeedback() {
			f.AppliedConfig = 0
		}
		if copied != len(f.SlotsToCopy()) {
			a.m.LookSoon() // this server may lack it
		}
		return is.Settings && f.takeDynamic(s, a.troubles)
	})
	if back {
		a.tellBack(lost, leads)
	}
	a.noteGarbled(dcs.FindGarbled(s))
}

// forgetPause is for a store without a configuration: what was kept of an earlier one counts, but for a pause that nobody
// could see there, or end.
func (f *facts) forgetPause() {
	raw, changed, err := config.Patch(f.rawConfig, map[string]any{"pause": nil})
	if len(f.rawConfig) == 0 || err != nil || !changed {
		return
	}
	if d, _, err := config.ParseDynamic(raw); err == nil {
		f.rawConfig = raw
		f.configure(f.cfg, d)
	}
}

// takeDynamic reads the dynamic configuration; a version that cannot be used leaves the old one
// in force (row C-008).
func (f *facts) takeDynamic(s dcs.Snapshot, tell *troubles) bool {
	kv, ok := s.Get(dcs.KeyConfig)
	f.Known.ConfigUnread = false
	if !ok {
		tell.note("configuration")
		return false
	}
	d, warnings, err := config.ParseDynamic(kv.Value)
	if err != nil {
		f.Known.ConfigUnread = f.dynamic.StandbyCluster == nil && (len(f.rawConfig) == 0 || config.NamesStandbyCluster(kv.Value))
		tell.log.Error("dynamic configuration rejected, the old one stays", zap.Error(err))
		tell.note("configuration", "the agents refuse the stored dynamic configuration and keep what they had: "+err.Error())
		return false
	}
	leader, _ := f.Known.Cluster.Member(f.Known.Cluster.Leader.Name) // who joined later does not know what the section had
	f.Known.ConfigUnread = d.StandbyUnclear && f.dynamic.StandbyCluster == nil && leader.Role == restapi.RoleStandbyLeader
	if f.Known.ConfigUnread || d.StandbyUnclear && f.dynamic.StandbyCluster != nil {
		tell.note("configuration", "standby_cluster in the dynamic configuration: "+config.WhyUnclear)
		return false
	}
	var standing []string
	for _, w := range warnings {
		tell.log.Warn("dynamic configuration", zap.String("warning", w.String()))
		if w.Refuse || w.Unknown {
			standing = append(standing, "dynamic configuration: "+w.String()+" (pghactl edit-config)")
		}
	}
	tell.note("configuration", standing...)
	for _, s := range unsupportedDynamic(d) {
		tell.log.Warn("a setting has no effect in this version", zap.String("setting", s))
	}
	f.configure(f.cfg, d)
	for _, w := range f.effective.Warnings {
		tell.log.Warn("a setting does not have the value that was given", zap.String("warning", w.String()))
	}
	f.rawConfig = kv.Value
	return true
}

// Paused says that the cluster is paused as far as this agent knows. Before it has heard of the store it goes by what the
// agent before told the fencer.
func (a *Agent) Paused() bool {
	seen := false
	a.facts.with(func(f *facts) { seen = f.Known.Seen })
	if !seen {
		select { // an early stop waits for the fencer's word
		case <-a.server.reached:
		case <-time.After(fencerConnect):
		}
		st, _ := a.m.Fencer.State()
		return st.Policy == fencer.PolicyObserve
	}
	return a.facts.inForce().dynamic.Pause
}

// lostWords say for people what the leader writes back after the store went back in time. It had before what is given. Callers hold the facts.
func (f *facts) lostWords(before *election.Cluster) (lost []string) {
	c := &f.Known.Cluster
	for _, l := range []struct {
		what string
		is   bool
	}{
		{"who leads (" + before.Leader.Name + ", and " + c.Leader.Name + " in the copy)", before.Leader.Name != c.Leader.Name},
		{"the dynamic configuration", f.Known.OldConfig},
		{"the synchronous standbys", before.Sync.Active() != c.Sync.Active() || strings.Join(before.Sync.Standbys, ",") != strings.Join(c.Sync.Standbys, ",")},
	} {
		if l.is {
			lost = append(lost, l.what)
		}
	}
	return lost
}

// tellBack is for people: the leader says it in `list`, every member in its log.
func (a *Agent) tellBack(lost []string, leads bool) {
	what := "etcd went back in time: it was restored from an older copy"
	if !leads {
		a.log.Error(what)
		return
	}
	if len(lost) > 0 {
		what += "; the leader writes back " + strings.Join(lost, ", ")
	}
	a.happened("etcd.went_back", what+". Requests and changes that others wrote since then are gone")
}
