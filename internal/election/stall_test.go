package election

import (
	"strconv"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// scriptedHost has the postmaster 1 and its child 2.
type scriptedHost struct {
	signs             StallSigns
	session           pgstate.SessionEvidence
	postmaster, child pgstate.Schedule
	holder            pgstate.Schedule // of the process 3, if it has a state
	data, wal         int
	diskTests         int
	canCommit         bool
	onlyReads         bool // the disk works, and has no writes except for tests
	loginsHang        bool // but only if the detector tries one
}

func (h *scriptedHost) check(d *StallDetector, s StallSigns) StallCheck {
	s.Session = h.session
	s.DiskTests = h.diskTests
	if h.loginsHang && d.WantsSession(&s) {
		s.Session = pgstate.SessionEvidence{Pending: true, Accepted: true}
	}
	c := d.Check(s)
	if c.TestCommit != 0 && h.canCommit {
		s.Path.Flush++
	}
	if len(c.Resume) > 0 {
		h.child.State = 'R'
	}
	return c
}

func (h *scriptedHost) Children(int) []int { return []int{3, 2} }

func (h *scriptedHost) Disks(_ int, test bool) (data, wal string) {
	if test && h.onlyReads {
		h.data++
		h.wal++
	}
	return strconv.Itoa(h.data), strconv.Itoa(h.wal)
}

func (h *scriptedHost) Schedule(pid int) pgstate.Schedule {
	return [...]pgstate.Schedule{1: h.postmaster, 2: h.child, 3: h.holder}[pid]
}

func TestStallDetector_JudgesByProgress(t *testing.T) {
	waitsForWAL := func(h *scriptedHost) {
		h.child.State, h.signs.Path = 'D', &pgstate.CommitPath{Blocked: []int{2}, IO: true, WAL: true}
	}
	waitsForData := func(h *scriptedHost) { waitsForWAL(h); h.signs.Path.WAL = false }
	waitsForLWLock := func(h *scriptedHost) { h.signs.Path = &pgstate.CommitPath{Blocked: []int{2}} }
	notAccepted := func(h *scriptedHost) { h.session.Pending = true }
	accepted := func(h *scriptedHost) { h.session.Pending, h.session.Accepted = true, true }
	childWaits := func(h *scriptedHost) { accepted(h); h.child.State = 'D' }
	down := func(h *scriptedHost) { h.signs.Postmaster, h.signs.Down = 0, true }
	senders := func(state byte, wait int, all ...pgstate.SyncSender) func(*scriptedHost) {
		return func(h *scriptedHost) {
			h.child.State = state
			h.signs.SyncWait = wait
			h.signs.Path = &pgstate.CommitPath{Senders: all}
		}
	}
	working, child := pgstate.SyncSender{PID: 1}, pgstate.SyncSender{PID: 2}
	refused := func(h *scriptedHost) { // and the status query hangs
		h.signs.SilentFor = time.Second
		h.session = pgstate.SessionEvidence{Completed: h.session.Completed + 1, Path: h.signs.Path, Outdated: true}
	}
	onlyReads := func(h *scriptedHost) { h.onlyReads = true }
	nothing := func(*scriptedHost) {}
	for name, tc := range map[string]struct {
		start, eachCheck func(*scriptedHost)
		want             StallKind
	}{
		"idle":                      {nothing, nothing, StallNone},
		"stalled WAL disk":          {waitsForWAL, nothing, StallDisk},
		"only the data disk works":  {waitsForWAL, func(h *scriptedHost) { h.data++ }, StallDisk},
		"slow WAL disk":             {waitsForWAL, func(h *scriptedHost) { h.wal++ }, StallNone},
		"others commit":             {waitsForWAL, func(h *scriptedHost) { h.signs.Path.Flush++ }, StallNone},
		"many slow requests":        {waitsForWAL, func(h *scriptedHost) { h.child.Switches++ }, StallNone},
		"backend waits for a CPU":   {waitsForWAL, func(h *scriptedHost) { h.child.State = 'R' }, StallNone},
		"old observation":           {waitsForWAL, func(h *scriptedHost) { h.signs.PathAt = time.Hour }, StallNone},
		"stalled data disk":         {waitsForData, nothing, StallDisk},
		"slow data disk":            {waitsForData, func(h *scriptedHost) { h.data++ }, StallNone},
		"deadlock in shared memory": {waitsForLWLock, func(h *scriptedHost) { h.data++; h.wal++ }, StallProcess},
		"hung postmaster":           {notAccepted, nothing, StallProcess},
		"busy postmaster":           {notAccepted, func(h *scriptedHost) { h.postmaster.Switches++ }, StallNone},
		"slow sessions":             {notAccepted, func(h *scriptedHost) { h.session.Completed++ }, StallNone},
		"lock on a catalog":         {accepted, nothing, StallNone},
		"sessions wait for a disk":  {childWaits, nothing, StallDisk},
		"only logins are blocked":   {func(h *scriptedHost) { h.child.State, h.loginsHang = 'D', true }, nothing, StallDisk},
		"down on a stalled disk":    {down, nothing, StallDisk},
		"down on a slow disk":       {down, func(h *scriptedHost) { h.data++ }, StallNone},
		"down on a working disk":    {down, func(h *scriptedHost) { h.diskTests++ }, StallNone},
		"one blocked session":       {waitsForLWLock, func(h *scriptedHost) { h.canCommit = true }, StallNone},
		"refused, backend is idle":  {waitsForLWLock, refused, StallNone},
		"refused, disk is stalled":  {waitsForWAL, refused, StallDisk},
		"stopped sender":            {senders('T', 1, child), nothing, StallNone},
		"sender in a debugger":      {senders('t', 1, child), nothing, StallProcess},
		"sender waits for a disk":   {senders('D', 1, child), nothing, StallDisk},
		"sender does not wake":      {senders('S', 1, pgstate.SyncSender{PID: 2, Due: true}), nothing, StallProcess},
		"standby is unreachable":    {senders('S', 1, child), nothing, StallNone},
		"standby is missing":        {senders('S', 2, child), nothing, StallNone},
		"another sender suffices":   {senders('t', 1, working, child), nothing, StallNone},
		"both senders are needed":   {senders('t', 2, working, child), nothing, StallProcess},
		"long checkpoint":           {childWaits, func(h *scriptedHost) { h.data++ }, StallNone},
		"slow reads in a commit":    {waitsForData, onlyReads, StallNone},
		"slow reads in a login":     {childWaits, onlyReads, StallNone},
		"slow reads in a sender":    {senders('D', 1, child), onlyReads, StallNone},
		"hung WAL write and reads":  {waitsForWAL, onlyReads, StallDisk},
		"stalled disk blocks the status query": {waitsForWAL, func(h *scriptedHost) {
			h.signs.SilentFor, h.session.Path = time.Second, h.signs.Path
			h.session.Completed++
		}, StallDisk},
	} {
		h := &scriptedHost{postmaster: pgstate.Schedule{State: 'S'}, child: pgstate.Schedule{State: 'S'}}
		h.signs.Now, h.signs.Postmaster = time.Hour, 1
		tc.start(h)
		d := StallDetector{Kernel: h}
		got := StallNone
		for range 2 * StallNotice / StallCheckInterval {
			h.signs.Now += StallCheckInterval
			h.signs.PathAt = h.signs.Now
			tc.eachCheck(h)
			if stall := h.check(&d, h.signs).Stall; stall.Noticed() {
				got = stall.Kind
			}
		}
		if got != tc.want {
			t.Errorf("%s: got the kind %d, want %d", name, got, tc.want)
		}
	}
}

func TestStallDetector_IgnoresSuspendedHost(t *testing.T) {
	h := &scriptedHost{postmaster: pgstate.Schedule{State: 'S'}, session: pgstate.SessionEvidence{Pending: true}}
	d := StallDetector{Kernel: h}
	h.check(&d, StallSigns{Now: time.Hour, Postmaster: 1})
	if stall := h.check(&d, StallSigns{Now: 2 * time.Hour, Postmaster: 1}).Stall; stall.Noticed() {
		t.Errorf("got %s", stall)
	}
}

// Another query can occupy the agent's session for seconds at a time.
func TestStallDetector_KeepsEvidenceBetweenObservations(t *testing.T) {
	path := &pgstate.CommitPath{Blocked: []int{2}, IO: true, WAL: true}
	for name, silentFor := range map[string]time.Duration{"query fails": 0, "query hangs": time.Second} {
		h := &scriptedHost{postmaster: pgstate.Schedule{State: 'S'}, child: pgstate.Schedule{State: 'D'}}
		d := StallDetector{Kernel: h}
		var observed time.Duration
		for elapsed := time.Duration(0); elapsed < time.Minute; elapsed += StallCheckInterval {
			now := time.Hour + elapsed
			signs := StallSigns{Now: now, Postmaster: 1, PathAt: now, SilentFor: silentFor}
			if elapsed%(4*time.Second) < 2*time.Second {
				signs.Path, signs.SilentFor, observed = path, 0, elapsed
			}
			if stall := h.check(&d, signs).Stall; stall.CheckedAt-stall.Since != observed {
				t.Fatalf("%s: after %s, the stall has lasted %s, want %s", name, elapsed, stall.CheckedAt-stall.Since, observed)
			}
		}
		h.child.Switches++
		if stall := h.check(&d, StallSigns{Now: time.Hour + time.Minute, Postmaster: 1}).Stall; stall.Noticed() {
			t.Errorf("%s: the backend has run, but got %s", name, stall)
		}
	}
}

func TestStallDetector_ReadersDoNotInterruptHang(t *testing.T) {
	h := &scriptedHost{child: pgstate.Schedule{State: 'S'}}
	d := StallDetector{Kernel: h}
	for i := range 40 {
		h.data++
		now := time.Hour + time.Duration(i)*StallCheckInterval
		path := &pgstate.CommitPath{Blocked: []int{2}, IO: i%2 == 1}
		s := h.check(&d, StallSigns{Now: now, PathAt: now, Postmaster: 1, Path: path}).Stall
		if now > time.Hour+StallNotice && (!s.Noticed() || s.Kind != StallProcess) {
			t.Fatalf("check %d: got %v, want a hung process", i, s)
		}
	}
}

// The child waits for a lock throughout. The holder of the lock passes through the given states, one in each check.
func TestStallDetector_IdleOnlyIfNoProcessIsSlow(t *testing.T) {
	for states, want := range map[string]bool{
		"S": true, "T": true, "t": true, "SSSSR": true, "R": false, "D": false, "RD": false, "SSSSSSDR": false,
	} {
		h := &scriptedHost{postmaster: pgstate.Schedule{State: 'S'}, child: pgstate.Schedule{State: 'S'}}
		d := StallDetector{Kernel: h}
		idle := false
		for i := range 40 {
			h.holder.State = states[i%len(states)]
			now := time.Hour + time.Duration(i)*StallCheckInterval
			path := &pgstate.CommitPath{Blocked: []int{2}}
			s := h.check(&d, StallSigns{Now: now, PathAt: now, Postmaster: 1, Path: path}).Stall
			if s.Kind != StallProcess || s.Idle > s.CheckedAt-s.Since {
				t.Fatalf("%s, check %d: got %+v", states, i, s)
			}
			idle = idle || s.Idle >= StallNotice
		}
		if idle != want {
			t.Errorf("%s: idle: %t, want %t", states, idle, want)
		}
	}
}
