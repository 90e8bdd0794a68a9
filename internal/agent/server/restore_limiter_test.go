package server

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// slowArchive is a standby that restores one segment after another. Each call takes the same time.
type slowArchive struct {
	now, began  election.Instant
	takes       time.Duration
	shell       int
	bypassed    bool
	replayed    pgstate.LSN
	interrupted int
}

func (a *slowArchive) BypassArchive(on bool) error { a.bypassed = on; return nil }

func (a *slowArchive) RunningCommand(int, postgres.ArchiveCommand) int { return a.shell }

func (a *slowArchive) InterruptCommand(_ int, c postgres.ArchiveCommand) {
	if c == postgres.RestoreCommand && a.shell != 0 {
		a.shell, a.interrupted = 0, a.interrupted+1
	}
}

func (a *slowArchive) run(d time.Duration, each func()) {
	for end := a.now + d; a.now < end; a.now += 100 * time.Millisecond {
		if a.shell != 0 && a.now-a.began >= a.takes {
			a.shell, a.replayed = 0, a.replayed+1
		}
		if a.shell == 0 && !a.bypassed {
			a.shell, a.began = int(a.now), a.now
		}
		each()
	}
}

func newSlowArchive(takes time.Duration) (*slowArchive, *restoreLimiter) {
	a := &slowArchive{now: time.Second, takes: takes, replayed: 1}
	return a, &restoreLimiter{Tracker: agenttest.Tracker(), pg: a, clock: func() election.Instant { return a.now }}
}

func TestRestoreLimiter_InterruptsOnlyWhenItHelps(t *testing.T) {
	for name, c := range map[string]struct {
		takes       time.Duration
		state       recoveryState
		interrupted int
		delivers    bool
	}{
		"fast archive":                  {time.Second, recoveryState{upstream: true}, 0, true},
		"slow archive still delivers":   {12 * time.Second, recoveryState{upstream: true}, 3, true},
		"hung archive, with a back-off": {time.Hour, recoveryState{upstream: true}, 5, false},
		"hung archive during a start":   {time.Hour, recoveryState{unready: true}, 4, false},
		"the only source of WAL":        {time.Hour, recoveryState{}, 0, false},
	} {
		a, g := newSlowArchive(c.takes)
		a.run(2*time.Minute, func() {
			s := c.state
			s.postmaster, s.recovering, s.replayed = 1, true, a.replayed
			g.observe(s)
		})
		if a.interrupted != c.interrupted || (a.replayed > 1) != c.delivers {
			t.Errorf("%s: %d calls interrupted, replayed up to %d", name, a.interrupted, a.replayed)
		}
	}
}

func TestRestoreLimiter_VerySlowCommandFinishes(t *testing.T) {
	for _, s := range []recoveryState{{upstream: true}, {unready: true}} {
		a, g := newSlowArchive(100 * time.Second)
		a.run(10*time.Minute, func() {
			s.postmaster, s.recovering, s.replayed = 1, true, a.replayed
			g.probed(true) // the upstream has removed the WAL
			g.observe(s)
		})
		if a.replayed < 3 {
			t.Errorf("%+v: %d calls interrupted, replayed up to %d", s, a.interrupted, a.replayed)
		}
	}
}

func TestRestoreLimiter_EndOfPartitionInterruptsHungCommand(t *testing.T) {
	a, g := newSlowArchive(24 * time.Hour)
	reachable := false
	step := func() {
		if g.backedOff.Load() {
			g.probed(reachable)
		}
		g.observe(recoveryState{postmaster: 1, recovering: true, upstream: true})
	}
	a.run(time.Hour, step)
	before := a.interrupted
	reachable = true
	if a.run(time.Second, step); a.interrupted != before+1 || !a.bypassed {
		t.Errorf("%d calls interrupted after the partition, bypassed: %t", a.interrupted-before, a.bypassed)
	}
}

func TestArchiverWatch_FollowsProgressOnlyWhenAgentStops(t *testing.T) {
	for name, c := range map[string]struct {
		stopping, advancing bool
		want                time.Duration // zero if the call is never given up
	}{
		"handover":                {false, true, 6 * time.Second},
		"stop, advancing command": {true, true, 0},
		"stop, hung command":      {true, false, 16 * time.Second},
	} {
		w, got := archiverWatch{patient: c.stopping}, time.Duration(0)
		for now := time.Duration(0); now < time.Minute && got == 0; now += time.Second {
			var io procfs.Activity
			if c.advancing {
				io.Read = int64(now)
			}
			if w.hung(now, postgres.ArchiverCall{PID: 7}, io) {
				got = now
			}
		}
		if got != c.want {
			t.Errorf("%s: given up after %s, want %s", name, got, c.want)
		}
	}
}

func TestRestoreLimiter_PromotionUsesArchiveOnlyWhileItDelivers(t *testing.T) {
	for name, c := range map[string]struct {
		before, during    time.Duration // duration of a call
		streamed          bool
		atOnce, atLastOff bool
	}{
		"the standby has streamed": {time.Second, time.Second, true, true, true},
		"a backlog is replayed":    {time.Second, time.Second, false, false, false},
		"a slow backlog":           {9 * time.Second, 20 * time.Second, false, false, false},
		"the archive hangs":        {time.Hour, time.Hour, false, true, true},
		"it begins to hang":        {time.Second, time.Hour, false, false, true},
	} {
		a, g := newSlowArchive(c.before)
		a.run(time.Minute, func() { g.observe(recoveryState{postmaster: 1, recovering: true, replayed: a.replayed}) })
		o := &postgres.Observation{ReplayLSN: a.replayed, RestoreCommand: "fetch"}
		if c.streamed {
			o.ReceiveLSN = o.ReplayLSN
		}
		a.takes = c.during
		g.beginPromotion(1, o, false)
		g.continuePromotion(a.replayed)
		atOnce := a.bypassed
		a.run(time.Minute, func() { g.continuePromotion(a.replayed) })
		if atOnce != c.atOnce || a.bypassed != c.atLastOff {
			t.Errorf("%s: bypassed at once: %t, after a minute: %t", name, atOnce, a.bypassed)
		}
	}
}

func TestRestoreLimiter_StandbyClusterUsesArchiveAfterItsStreamHasEnded(t *testing.T) {
	for _, streaming := range []bool{false, true} {
		a, g := newSlowArchive(time.Second)
		g.observe(recoveryState{postmaster: 1, recovering: true, remote: true})
		g.observe(recoveryState{postmaster: 1, recovering: !streaming}) // standby_cluster has been removed
		g.beginPromotion(1, &postgres.Observation{ReplayLSN: 5, ReceiveLSN: 5, RestoreCommand: "fetch"}, false)
		if a.bypassed != streaming {
			t.Errorf("streaming: %t, bypassed: %t", streaming, a.bypassed)
		}
	}
}

func TestRestoreLimiter_PromotionUsesArchiveForLaterTimeline(t *testing.T) {
	for _, later := range []bool{false, true} {
		a, g := newSlowArchive(time.Second)
		g.beginPromotion(1, &postgres.Observation{ReplayLSN: 5, ReceiveLSN: 5, RestoreCommand: "fetch"}, later)
		if a.bypassed == later {
			t.Errorf("later timeline: %t, bypassed: %t", later, a.bypassed)
		}
	}
}

func TestRestoreLimiter_DelayedStandbyPrefersItsUpstream(t *testing.T) {
	for _, upstream := range []bool{true, false} {
		a, g := newSlowArchive(time.Second)
		s := recoveryState{postmaster: 1, recovering: true, upstream: upstream, delayed: true, replayed: 1}
		a.run(time.Minute, func() { g.observe(s) })
		if a.bypassed != upstream {
			t.Errorf("upstream: %t: the archive is bypassed: %t", upstream, a.bypassed)
		}
		s.delayed = false // replay waits for WAL that the upstream lacks
		a.run(bypassDuration+time.Second, func() { g.observe(s) })
		if a.bypassed {
			t.Errorf("upstream: %t: the archive remains bypassed", upstream)
		}
	}
}
