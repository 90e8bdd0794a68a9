package server

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// A successor knows only the logical slots that its predecessor had published. The former primary reports those that
// were created too late for that, before a rewind removes them.

// leftSlotsKept is how long a former primary remembers them if the history has no record of its replacement.
const leftSlotsKept = 10 * time.Minute

// leftSlots are the logical slots of a primary that was found stopped.
type leftSlots struct {
	names    []string
	systemID string
	timeline pgstate.Timeline
	at       election.Instant // when they were read
}

// leftSlotsTasks returns the tasks that read and report the slots of a former primary.
func (s *Server) leftSlotsTasks() []*task.Task {
	read := false // since the server last ran
	return []*task.Task{
		{
			Step: task.Quiet("list the logical slots of a stopped primary"), While: task.Always(), Timeout: checkTimeout,
			First: true,
			Due: func(v *election.View) task.Work {
				was := read
				read = v.Local.Server == election.ServerDown && v.Local.Data == election.DataCluster
				if was || !read {
					return nil
				}
				return func(context.Context) error { return s.readLeftSlots(v) }
			},
		},
		{
			Step: task.Quiet("report logical slots that the successor lacks"), While: task.Always(),
			Interval: 2 * time.Second, Timeout: checkTimeout, Due: s.leftSlotsWork,
		},
	}
}

func (s *Server) readLeftSlots(v *election.View) error {
	control, slots, err := s.pg.Slots.OfStoppedPrimary()
	left := leftSlots{systemID: strconv.FormatUint(control.SystemID, 10), timeline: control.Timeline, at: v.Now}
	for _, slot := range slots {
		ignored := slices.ContainsFunc(v.Policy.Slots.Ignore, func(p election.SlotPattern) bool {
			p.Database = "" // the file has only its OID
			return p.Matches(&slot)
		})
		if slot.Lasting() && !ignored && !v.Policy.Slots.Declares(slot.Name) && v.Policy.Slots.KeepAll {
			left.names = append(left.names, slot.Name)
		}
	}
	if len(left.names) > 0 {
		s.facts.With(func(f *Facts) { f.slots.left = left })
	}
	return err
}

func (s *Server) leftSlotsWork(v *election.View) task.Work {
	var left leftSlots
	s.facts.With(func(f *Facts) {
		if v.Local.Role == pgstate.RolePrimary && v.Local.Server == election.ServerRunning ||
			v.Now-f.slots.left.at > leftSlotsKept && v.Local.Streaming {
			f.slots.left = leftSlots{}
		}
		left = f.slots.left
	})
	if c := &v.Store.Cluster; len(left.names) == 0 || !c.Leader.Present || c.Leader.Name == v.Self.Name {
		return nil
	}
	return func(ctx context.Context) error {
		var snapshot dcs.Snapshot
		s.facts.With(func(f *Facts) { snapshot = f.Snapshot })
		log := history.Decode(snapshot)
		i := slices.IndexFunc(log.RoleChanges, func(r history.RoleChange) bool {
			return r.From == v.Self.Name && r.Ended(left.systemID, left.timeline)
		})
		if i < 0 {
			return nil
		}
		change := log.RoleChanges[i]
		if unknown := slices.DeleteFunc(slices.Clone(left.names), change.HadSlot); len(unknown) > 0 {
			if err := history.RecordLostSlots(ctx, s.store, change, unknown); err != nil {
				return err
			}
		}
		s.facts.With(func(f *Facts) { f.slots.left = leftSlots{} })
		return nil
	}
}
