package server

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// scriptedHost has the postmaster 1 and its child 2.
type scriptedHost struct {
	signs             stallSigns
	session           postgres.SessionEvidence
	postmaster, child proc.Schedule
	data, wal         int
	diskTests         int
	loginsHang        bool // but only if the detector tries one
}

func (h *scriptedHost) Session(_ context.Context, try bool) postgres.SessionEvidence {
	if try && h.loginsHang {
		return postgres.SessionEvidence{Pending: true, Accepted: true}
	}
	return h.session
}

func (h *scriptedHost) KeepTestingDisks() int { return h.diskTests }

func (h *scriptedHost) Children(int) []int { return []int{2} }

func (h *scriptedHost) Disks(int) (data, wal string) {
	return strconv.Itoa(h.data), strconv.Itoa(h.wal)
}

func (h *scriptedHost) Schedule(pid int) proc.Schedule {
	if pid == 1 {
		return h.postmaster
	}
	return h.child
}

func TestStallDetector_JudgesByProgress(t *testing.T) {
	waitsForWAL := func(h *scriptedHost) {
		h.child.State, h.signs.path = 'D', &postgres.CommitPath{Blocked: []int{2}, IO: true, WAL: true}
	}
	waitsForData := func(h *scriptedHost) { waitsForWAL(h); h.signs.path.WAL = false }
	waitsForLWLock := func(h *scriptedHost) { h.signs.path = &postgres.CommitPath{Blocked: []int{2}} }
	notAccepted := func(h *scriptedHost) { h.session.Pending = true }
	accepted := func(h *scriptedHost) { h.session.Pending, h.session.Accepted = true, true }
	childWaits := func(h *scriptedHost) { accepted(h); h.child.State = 'D' }
	down := func(h *scriptedHost) { h.signs.postmaster, h.signs.down = 0, true }
	nothing := func(*scriptedHost) {}
	for name, tc := range map[string]struct {
		start, eachCheck func(*scriptedHost)
		want             election.StallKind
	}{
		"idle":                      {nothing, nothing, election.StallNone},
		"stalled WAL disk":          {waitsForWAL, nothing, election.StallDisk},
		"only the data disk works":  {waitsForWAL, func(h *scriptedHost) { h.data++ }, election.StallDisk},
		"slow WAL disk":             {waitsForWAL, func(h *scriptedHost) { h.wal++ }, election.StallNone},
		"others commit":             {waitsForWAL, func(h *scriptedHost) { h.signs.path.Flush++ }, election.StallNone},
		"many slow requests":        {waitsForWAL, func(h *scriptedHost) { h.child.Switches++ }, election.StallNone},
		"backend waits for a CPU":   {waitsForWAL, func(h *scriptedHost) { h.child.State = 'R' }, election.StallNone},
		"old observation":           {waitsForWAL, func(h *scriptedHost) { h.signs.pathAt = time.Hour }, election.StallNone},
		"stalled data disk":         {waitsForData, nothing, election.StallDisk},
		"slow data disk":            {waitsForData, func(h *scriptedHost) { h.data++ }, election.StallNone},
		"deadlock in shared memory": {waitsForLWLock, func(h *scriptedHost) { h.data++; h.wal++ }, election.StallProcess},
		"hung postmaster":           {notAccepted, nothing, election.StallProcess},
		"busy postmaster":           {notAccepted, func(h *scriptedHost) { h.postmaster.Switches++ }, election.StallNone},
		"slow sessions":             {notAccepted, func(h *scriptedHost) { h.session.Completed++ }, election.StallNone},
		"lock on a catalog":         {accepted, nothing, election.StallNone},
		"sessions wait for a disk":  {childWaits, nothing, election.StallDisk},
		"only logins are blocked":   {func(h *scriptedHost) { h.child.State, h.loginsHang = 'D', true }, nothing, election.StallDisk},
		"down on a stalled disk":    {down, nothing, election.StallDisk},
		"down on a slow disk":       {down, func(h *scriptedHost) { h.data++ }, election.StallNone},
		"down on a working disk":    {down, func(h *scriptedHost) { h.diskTests++ }, election.StallNone},
		"long checkpoint":           {childWaits, func(h *scriptedHost) { h.data++ }, election.StallNone},
		"stalled disk blocks the status query": {waitsForWAL, func(h *scriptedHost) {
			h.signs.silentFor, h.session.Path = time.Second, h.signs.path
			h.session.Completed++
		}, election.StallDisk},
	} {
		h := &scriptedHost{postmaster: proc.Schedule{State: 'S'}, child: proc.Schedule{State: 'S'}}
		h.signs.now, h.signs.postmaster = time.Hour, 1
		tc.start(h)
		d := stallDetector{evidence: h}
		got := election.StallNone
		for range 2 * election.StallNotice / stallCheckInterval {
			h.signs.now += stallCheckInterval
			h.signs.pathAt = h.signs.now
			tc.eachCheck(h)
			if stall, _ := d.check(t.Context(), h.signs); stall.Noticed() {
				got = stall.Kind
			}
		}
		if got != tc.want {
			t.Errorf("%s: got the kind %d, want %d", name, got, tc.want)
		}
	}
}

func TestStallDetector_IgnoresSuspendedHost(t *testing.T) {
	h := &scriptedHost{postmaster: proc.Schedule{State: 'S'}, session: postgres.SessionEvidence{Pending: true}}
	d := stallDetector{evidence: h}
	d.check(t.Context(), stallSigns{now: time.Hour, postmaster: 1})
	if stall, _ := d.check(t.Context(), stallSigns{now: 2 * time.Hour, postmaster: 1}); stall.Noticed() {
		t.Errorf("got %s", stall)
	}
}

// Another query can occupy the agent's session for seconds at a time.
func TestStallDetector_KeepsEvidenceBetweenObservations(t *testing.T) {
	path := &postgres.CommitPath{Blocked: []int{2}, IO: true, WAL: true}
	for name, silentFor := range map[string]time.Duration{"query fails": 0, "query hangs": time.Second} {
		h := &scriptedHost{postmaster: proc.Schedule{State: 'S'}, child: proc.Schedule{State: 'D'}}
		d := stallDetector{evidence: h}
		var observed time.Duration
		for elapsed := time.Duration(0); elapsed < time.Minute; elapsed += stallCheckInterval {
			now := time.Hour + elapsed
			signs := stallSigns{now: now, postmaster: 1, pathAt: now, silentFor: silentFor}
			if elapsed%(4*time.Second) < 2*time.Second {
				signs.path, signs.silentFor, observed = path, 0, elapsed
			}
			if stall, _ := d.check(t.Context(), signs); stall.CheckedAt-stall.Since != observed {
				t.Fatalf("%s: after %s, the stall has lasted %s, want %s", name, elapsed, stall.CheckedAt-stall.Since, observed)
			}
		}
		h.child.Switches++
		if stall, _ := d.check(t.Context(), stallSigns{now: time.Hour + time.Minute, postmaster: 1}); stall.Noticed() {
			t.Errorf("%s: the backend has run, but got %s", name, stall)
		}
	}
}
