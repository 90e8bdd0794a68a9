package server

import (
	"context"
	"math"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/fencer"
)

// oldFencer is a fencer from before an upgrade. It is replaced on request.
type oldFencer struct {
	linkedFencer
	st        atomic.Pointer[fencer.State]
	runs      bool // the server is running
	requested int
}

func (f *oldFencer) State() (fencer.State, bool) { return *f.st.Load(), true }
func (f *oldFencer) IsDown() bool                { return !f.runs }

func (f *oldFencer) Replace(context.Context) error {
	f.requested++
	time.AfterFunc(time.Second, func() { f.st.Store(&fencer.State{PID: 99}) })
	return nil
}

// Without a fencer a primary could not be fenced, so the fencer is replaced only while the server is down.
func TestRenewFencer_OnlyWhileServerIsDown(t *testing.T) {
	old := fencer.State{PID: 7, Program: "0:0", Version: "0.9"}
	for name, c := range map[string]struct {
		st        fencer.State
		runs      bool
		requested int
	}{
		"an old one, the server is down": {st: old, requested: 1},
		"an old one, the server runs":    {st: old, runs: true},
		"the container's first process":  {st: fencer.State{PID: 1, Program: "0:0", Version: "0.9"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &oldFencer{runs: c.runs}
			f.st.Store(&c.st)
			l := &fencerLink{Tracker: agenttest.Tracker(), fencer: f}
			begun := time.Now()
			l.RenewFencer(t.Context())
			if now, _ := f.State(); f.requested != c.requested || (now.PID == 99) != (c.requested > 0) || time.Since(begun) > 2*time.Second {
				t.Errorf("%s: %d replace requests, PID %d after %s", name, f.requested, now.PID, time.Since(begun))
			}
		})
	}
}

func TestFencerProblems_OutdatedFencer(t *testing.T) {
	for _, tc := range []struct {
		st    fencer.State
		alive bool
		want  string
	}{
		{fencer.State{PID: 5, Program: "0:0", Version: "0.9"}, true, "(0.9); it is replaced at the next restart of PostgreSQL"},
		{fencer.State{PID: 1, Program: "0:0", Version: "0.9"}, true, "(0.9); it is replaced at the next restart of the container"},
		{fencer.State{PID: 5, Version: "0.9"}, true, "(0.9); it is replaced at the next stop of both agent and PostgreSQL"},
		{fencer.State{}, false, ""},
	} {
		got := strings.Join(problem.Strings(fencerProblems(fencer.Options{}, tc.st, tc.alive)), "")
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%+v: got %q, want %q", tc.st, got, tc.want)
		}
	}
}

func TestEndpointOf_UsesStartArguments(t *testing.T) {
	configured, moved := fencer.ListenEndpoint([]string{"10.0.0.1"}, 5432), fencer.ListenEndpoint([]string{"10.0.0.2", "localhost"}, 6432)
	args := []string{"-D", "/data", "--listen_addresses=10.0.0.2,localhost", "--max_connections=100", "--port=6432"}
	l := &fencerLink{opt: fencer.Options{NetFence: configured}}
	if got := l.endpointOf(args); !got.Equal(moved) || !l.started.Load().Equal(moved) {
		t.Errorf("got %v, and for the next fencer %v, want %v", got, l.started.Load(), moved)
	}
	if got := new(fencerLink).endpointOf(args); !got.IsZero() {
		t.Errorf("with network_fence off: got %v", got)
	}
}

func TestAwaitRelaunch_FollowsBackupFencerAndLease(t *testing.T) {
	for name, c := range map[string]struct {
		backup int
		fence  fencer.NetFenceState
		lease  time.Duration
		waits  bool
	}{
		"a slow backup fencer": {os.Getpid(), fencer.NetFenceUp, time.Hour, true},
		"it has exited":        {math.MaxInt32, fencer.NetFenceUp, time.Hour, false},
		"no network fence":     {os.Getpid(), fencer.NetFenceOff, time.Hour, false},
		"the lease ends soon":  {os.Getpid(), fencer.NetFenceUp, time.Second, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, began := fencerLink{opt: fencer.Options{Dir: t.TempDir()}}, time.Now()
			l.awaitRelaunch(t.Context(), fencer.State{
				BackupPID: c.backup, NetFence: c.fence, Armed: true, Token: fencer.Token{Until: fencer.Now() + c.lease},
			})
			if took := time.Since(began); (took > backupRelaunchTimeout) != c.waits {
				t.Errorf("%s: waited for %s", name, took)
			}
		})
	}
}
