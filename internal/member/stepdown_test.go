package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// A primary is stopped only if the remote cluster can be followed and no local WAL would be lost.
func TestStepDown_OnlyWithoutLoss(t *testing.T) {
	same := func(lacks uint64) Comparison { return Comparison{Verdict: election.DivergenceNone, Lacks: lacks} }
	for name, c := range map[string]struct {
		before, after Comparison
		away          time.Duration // how long the remote cluster is unreachable after the shutdown
		ignored       []string
		did           string // empty if the server keeps running
		refused       bool
	}{
		"it has everything":           {before: same(50), after: same(0), did: "checkpoint clean"},
		"it is briefly unreachable":   {after: same(0), away: 2 * time.Second, did: "checkpoint clean"},
		"it stays unreachable":        {after: same(0), away: time.Hour, did: "checkpoint clean", refused: true},
		"it lacks the end":            {before: same(50), after: same(10), did: "checkpoint clean", refused: true},
		"it is far behind":            {before: same(2 << 20), refused: true},
		"it has another history":      {before: Comparison{Verdict: election.DivergenceClone, Why: "x"}, refused: true},
		"the checkpoint does not end": {ignored: []string{"checkpoint"}, did: "checkpoint", refused: true},
		"pg_rewind is disabled":       {before: Comparison{Verdict: election.DivergenceRewind, Why: "x"}, refused: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.facts.Policy.MaximumLag, p.ignored = 1<<20, c.ignored
			stopped := election.Instant(0)
			p.compare = func() (Comparison, error) {
				switch {
				case p.pid.Load() != 0:
					if c.before.Verdict == election.DivergenceUnknown {
						return same(0), nil
					}
					return c.before, nil
				case stopped == 0:
					stopped = m.rt.Now()
				}
				if m.rt.Now()-stopped < c.away {
					return Comparison{}, errBroken
				}
				return c.after, nil
			}
			err := held(m, m.stopper.stepDown)(t.Context(), m.latest(), election.StepDown{
				To: election.Source{Name: pgstate.RemoteCluster, ConnURL: "postgres://r/"},
			})
			if (err != nil) != c.refused || p.calls() != c.did {
				t.Errorf("%s: did %q, want %q; %v", name, p.calls(), c.did, err)
			}
		})
	}
}

// archiving is a server with an archive.
type archiving struct{ *machine }

func (p archiving) CanArchive(context.Context) error { return p.fails["works"] }

func (p archiving) ArchiveAll(_ context.Context, last bool) error {
	return p.do(map[bool]string{false: "commits", true: "last"}[last])
}

// The server becomes a standby only after the archive has every commit.
func TestStepDown_ArchiveOrder(t *testing.T) {
	for fails, want := range map[string]string{
		"nothing": "checkpoint clean commits last",
		"works":   "",
		"commits": "checkpoint clean commits",
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.server.impl, p.fails[fails] = archiving{p}, errBroken
			if err := held(m, m.stopper.stepDown)(t.Context(), m.latest(), election.StepDown{}); (err == nil) != (fails == "nothing") || p.calls() != want {
				t.Errorf("%s fails: did %q, want %q; %v", fails, p.calls(), want, err)
			}
		})
	}
}
