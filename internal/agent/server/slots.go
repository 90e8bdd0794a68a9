package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

// slotFacts is what is remembered of slots from one look to the next.
type slotFacts struct {
	uses  map[string]slotUse // of the members with slots, as the state directory has them
	made  []string           // those here that the configuration asked for, as the state directory has them
	told  election.Instant   // the look at the slots that was last told of
	fresh member.SlotNames   // the logical ones that were copied here a moment ago
}

// serverSlots are the replication slots of the own server.
type serverSlots struct {
	*agentproblem.Tracker
	pg    slotKeeper
	facts *Facts
	// noting is held while the list of the slots that were made is written.
	noting sync.Mutex
}

// slotKeeper changes the slots themselves (internal/postgres).
type slotKeeper interface {
	StateKeeper
	SetSlots(ctx context.Context, c election.SlotChanges) (postgres.SlotChanges, error)
	CopySlots(ctx context.Context, src postgres.Source, want []election.WantedSlot, note func([]string) error) (copied []string, err error)
}

// slotPolicy is what the configuration says of replication slots. A permanent one for a cluster of the other kind would keep log for nobody, and a standby
// cluster has no logical ones (row H-113).
func slotPolicy(d config.Dynamic, parameters map[string]string) (p election.SlotPolicy) {
	p.KeepFor = d.MemberSlotsTTL
	p.Synced, _ = pgoptions.ParseBool(parameters["sync_replication_slots"]) // what it is not reads as off
	p.Logical = strings.EqualFold(parameters["wal_level"], "logical")
	for _, s := range d.IgnoreSlots {
		p.Ignore = append(p.Ignore, election.SlotPattern(s))
	}
	standby := d.StandbyCluster != nil
	for _, s := range d.Slots {
		if standby && (s.ClusterType == "primary" || s.Plugin != "") || !standby && s.ClusterType == "standby" {
			continue
		}
		p.Permanent = append(p.Permanent, election.WantedSlot{Name: s.Name, Database: s.Database, Plugin: s.Plugin, Permanent: true})
	}
	return p
}

// standbySlots is a value of synchronized_standby_slots without the own slot: a leader has none, and would send logical subscribers nothing until it had.
func standbySlots(list, self string) string {
	return strings.Join(slices.DeleteFunc(strings.Split(list, ","), func(name string) bool {
		return strings.Trim(name, ` "`) == election.SlotName(self)
	}), ",")
}

// slotUse is what the state directory has of a member with a slot.
type slotUse struct{ Here, Never bool }

// recallSlotUsers counts those who are known from before as gone just now: an agent that starts must not take the slot of a member that is away for a
// stranger's, which it would keep for ever.
func (f *Facts) recallSlotUsers(stateDir, self string) {
	f.slots.uses = loadState[map[string]slotUse](stateDir, slotUsersFile)
	for name, use := range f.slots.uses {
		m := election.Member{Name: name, Tags: election.Tags{NoStream: use.Never}}
		if use.Here {
			m.Tags.ReplicateFrom = self
		}
		f.Known.Gone = append(f.Known.Gone, election.Gone{Member: m, Since: f.Clock()})
	}
}

// slotUsers are the members that the next life must know, by slot. Those that are long gone, and have no slot here any more, are forgotten. Callers
// hold the facts.
func (f *Facts) slotUsers(now election.Instant) map[string]slotUse {
	users := map[string]slotUse{}
	note := func(m *election.Member) {
		users[election.SlotName(m.Name)] = slotUse{m.Tags.ReplicateFrom == f.Self.Name, m.Tags.NoStream || m.Name == f.Self.Name}
	}
	f.Known.Gone = slices.DeleteFunc(slices.Clone(f.Known.Gone), func(g election.Gone) bool {
		return now-g.Since >= f.Policy.Slots.KeepFor && !f.HasSlot(election.SlotName(g.Name))
	})
	for i := range f.Known.Gone {
		note(&f.Known.Gone[i].Member)
	}
	for i := range f.Known.Cluster.Members {
		note(&f.Known.Cluster.Members[i])
	}
	return users
}

// unsaved writes who has slots here, and which were made because the configuration asked for them, where that changed.
func (k *serverSlots) unsaved(v *election.View) task.Work {
	var users map[string]slotUse
	found := v.SlotsFound()
	same := true
	k.facts.With(func(f *Facts) {
		if len(f.RawConfig) == 0 {
			found = nil // bootstrap.dcs may be years old
		}
		if f.Answering {
			users = f.slotUsers(k.Clock())
			same = maps.Equal(users, f.slots.uses) && len(f.slotsStillMade()) == len(f.slots.made) &&
				!slices.ContainsFunc(found, func(name string) bool { return !slices.Contains(f.slots.made, name) })
		}
	})
	if same {
		return nil
	}
	return func(context.Context) error {
		if err := errors.Join(k.noteSlotsMade(found), saveState(k.pg, slotUsersFile, users)); err != nil {
			return err
		}
		k.facts.With(func(f *Facts) { f.slots.uses = users })
		return nil
	}
}

// SetSlots keeps first which slots are made because the configuration asks for them, so that none is taken for a stranger's.
func (k *serverSlots) SetSlots(ctx context.Context, c election.SlotChanges) error {
	var permanent []string
	for _, w := range c.Make {
		if w.Permanent {
			permanent = append(permanent, w.Name)
		}
	}
	err := k.noteSlotsMade(permanent)
	var done postgres.SlotChanges
	if err == nil {
		done, err = k.pg.SetSlots(ctx, c)
	}
	k.tellSlots(err)
	if done.Any() {
		k.Log.Info("replication slots", zap.Strings("created", done.Created), zap.Strings("dropped", done.Dropped))
	}
	if err != nil {
		return fmt.Errorf("set replication slots: %w", err)
	}
	return nil
}

// noteSlotsMade keeps for the next life which slots were made because the configuration asked for them.
func (k *serverSlots) noteSlotsMade(names []string) error {
	k.noting.Lock() // logical ones are made beside the others
	defer k.noting.Unlock()
	var made, before []string
	k.facts.With(func(f *Facts) { made, before = append(f.slotsStillMade(), names...), f.slots.made })
	slices.Sort(made)
	if made = slices.Compact(made); slices.Equal(made, before) {
		return nil
	}
	if err := saveState(k.pg, slotsMadeFile, made); err != nil {
		return err
	}
	k.facts.With(func(f *Facts) { f.slots.made = made })
	return nil
}

// slotsStillMade leaves out those that are neither here nor asked for any more: the next one of that name is somebody else's. Callers hold the facts.
func (f *Facts) slotsStillMade() []string {
	known := f.Answering && len(f.RawConfig) > 0
	return slices.DeleteFunc(slices.Clone(f.slots.made), func(name string) bool { return known && !f.Permanent(name) && !f.HasSlot(name) })
}

// slotAtSource is the slot that this member streams by; empty: none. It makes sure of it itself: the agent of a source whose server
// refuses the superuser makes none.
func slotAtSource(v *election.View) string {
	if !v.Policy.UseSlots || v.Self.Tags.NoStream || v.Local.Server != election.ServerRunning {
		return ""
	}
	return election.SlotName(v.Self.Name)
}

// tellSlots says what keeps slots from being what they should: a member may lack its log, or a disk fills.
func (k *serverSlots) tellSlots(err error) {
	switch {
	case err == nil:
		k.SetProblems("slots")
	case !errors.Is(err, postgres.ErrNotRunning) && !errors.Is(err, context.Canceled):
		k.SetProblems("slots", problem.New(problem.SlotUpdateFailed, "could not update replication slots: %v", err).
			WithRemedy("fix the cause; until a retry succeeds, a member may miss WAL and obsolete slots retain WAL"))
	}
}

// sharedSlots names members whose names make the same slot, by which only one can stream at a time.
func sharedSlots(v *election.View) (out []problem.Problem) {
	if !v.Own.Held() {
		return nil
	}
	users := map[string]string{}
	for _, m := range v.Store.Cluster.Members {
		slot := election.SlotName(m.Name)
		if other := users[slot]; other != "" {
			out = append(out, problem.New(problem.SlotNameConflict,
				"%s and %s share the replication slot %s, so only one of them can stream at a time", other, m.Name, slot).
				WithRemedy("rename one of the members"))
		}
		users[slot] = m.Name
	}
	return out
}

// ReportSlots says what a person must do about slots, once for each look at them.
func (k *serverSlots) ReportSlots(v *election.View) {
	var guests []problem.Problem
	fresh := false
	k.facts.With(func(f *Facts) {
		f.noteFresh(v)
		if fresh = v.Policy.UseSlots && v.Local.SlotsKnown && f.slots.told != v.Local.At; fresh {
			f.slots.told = v.Local.At
			guests = f.slotProblems(v.Own.Held(), v.SlotsTaken(), v.Now)
		}
	})
	if !fresh {
		return
	}
	k.SetProblems("unmanaged slots", guests...)
	k.SetProblems("slot names", sharedSlots(v)...)
	if c := v.SlotChanges(); c.Nothing() {
		k.tellSlots(nil)
	}
}
