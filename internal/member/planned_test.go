package member

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// recordedHooks enters its calls among those of the machine. Hold lasts for hold, unless it is interrupted.
type recordedHooks struct {
	*machine
	hold time.Duration
}

func (h recordedHooks) Prepare(context.Context, PlannedStop) error { return h.do("prepare") }

func (h recordedHooks) Hold(ctx context.Context, _ PlannedStop) error {
	h.m.rt.Runtime.Sleep(ctx, h.hold)
	return errors.Join(h.do("hold"), ctx.Err())
}

func (h recordedHooks) End(_ PlannedStop, err error) {
	_ = h.do(map[bool]string{true: "end", false: "refused"}[err == nil])
}

func (recordedHooks) CanRestart(context.Context, *election.View) error { return nil }

// unanswered drops the replies to commands.
type unanswered struct{ Reporter }

func (unanswered) Reply(uint64, string) {}

func TestPlannedStop_Hooks(t *testing.T) {
	restart := func(ctx context.Context, m *Member) error {
		m.facts.commands = []election.Command{{ID: 1, Kind: election.CommandRestart}}
		return held(m, m.starter.restart)(ctx, m.latest(), election.RestartServer{Command: 1})
	}
	stop := func(ctx context.Context, m *Member) error {
		return held(m, m.stopper.stopServer)(ctx, m.latest(), election.StopServer{Fast: true})
	}
	for name, c := range map[string]struct {
		how       func(context.Context, *Member) error
		stopping  bool
		fails     string
		meanwhile func(*Member, *machine)
		did       string
	}{
		"a shutdown":                {how: stop, stopping: true, did: "prepare checkpoint hold clean end"},
		"a shutdown is not refused": {how: stop, stopping: true, fails: "hold", did: "prepare checkpoint hold clean end"},
		"a stop after a failure":    {how: stop, did: "checkpoint clean"},
		"a restart refused early":   {how: restart, fails: "prepare", did: "prepare refused"},
		"a restart refused late":    {how: restart, fails: "hold", did: "prepare checkpoint hold refused"},
		"a crash during a hook": {
			how: restart, meanwhile: func(_ *Member, p *machine) { p.down() }, did: "prepare checkpoint hold refused",
		},
		"a leader change during a required restart": {
			how: func(ctx context.Context, m *Member) error {
				return held(m, m.starter.restart)(ctx, m.latest(), election.RestartServer{})
			},
			did:       "prepare checkpoint hold refused",
			meanwhile: func(m *Member, _ *machine) { m.locked(func() { m.facts.Known.Cluster.Leader.ModRevision++ }) },
		},
		"a leader change during a hook": {
			how: restart, did: "prepare checkpoint hold refused",
			meanwhile: func(m *Member, _ *machine) { m.locked(func() { m.facts.Known.Cluster.Leader.ModRevision++ }) },
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.facts.Local.Server = election.ServerRunning
			m.facts.Local.Role = pgstate.RolePrimary
			m.facts.stopping = c.stopping
			p.fails[c.fails] = errBroken
			hooks := recordedHooks{machine: p}
			if c.meanwhile != nil {
				hooks.hold = time.Hour
				time.AfterFunc(time.Second, func() { c.meanwhile(m, p) })
			}
			m.SetStopHooks(hooks)
			m.server.impl, m.reporter.impl = hooks, unanswered{m.reporter.impl}
			started := m.rt.Now()
			err := c.how(t.Context(), m)
			if took := m.rt.Now() - started; p.calls() != c.did || took > 2*time.Second {
				t.Errorf("%s: did %q within %s and returned %v, want %q", name, p.calls(), took, err, c.did)
			}
		})
	}
}
