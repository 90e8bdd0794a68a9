package member

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// replacements returns the jobs that overwrite data, keyed by the server operation.
func replacements() map[string]func(context.Context, *Member) error {
	return map[string]func(context.Context, *Member) error{
		"rewind": func(ctx context.Context, m *Member) error {
			return held(m, m.data.rewind)(ctx, m.latest(), election.Rewind{Source: "b"})
		},
		"clone": func(ctx context.Context, m *Member) error {
			return held(m, m.data.clone)(ctx, m.latest(), election.Clone{Source: "b"})
		},
	}
}

// The shutdown and archiving take time, after which this data may be the most recent that is left.
func TestOverwrite_RefusedAfterLeaderChange(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *Member){
		"another member leads, and the watch lags": func(t *testing.T, m *Member) { passKey(t, m, "c") },
		"the same member leads with a new key":     func(t *testing.T, m *Member) { passKey(t, m, "b") },
		"no leader, and the watch lags":            func(t *testing.T, m *Member) { passKey(t, m, "") },
		"only the watch shows another key": func(_ *testing.T, m *Member) {
			m.facts.Known.Cluster.Leader.ModRevision++
		},
		"this member leads":        func(_ *testing.T, m *Member) { m.facts.Leadership.Revision = 120 },
		"the store is unreachable": func(_ *testing.T, m *Member) { m.faults(memory.Faults{Partition: true}) },
	} {
		for job, replace := range replacements() {
			synctest.Test(t, func(t *testing.T) {
				m, h := asStandby(t)
				h.during["archive"] = func() { change(t, m) }
				if err := replace(t.Context(), m); err == nil || h.calls() != "clean archive" {
					t.Errorf("%s, %s: did %q, %v", job, name, h.calls(), err)
				}
			})
		}
	}
}

func TestOverwrite_RequiresStoppedServer(t *testing.T) {
	for name, c := range map[string]struct {
		fails []string
		did   string
	}{
		"a precondition fails, and the server keeps running": {fails: []string{"can"}},
		"the server does not stop":                           {[]string{"clean", "immediate", "kill"}, "clean immediate kill"},
		"the unarchived WAL cannot be saved":                 {[]string{"archive"}, "clean archive"},
	} {
		for job, replace := range replacements() {
			synctest.Test(t, func(t *testing.T) {
				m, h := asStandby(t)
				for _, what := range c.fails {
					h.fail(what, errBroken)
				}
				if err := replace(t.Context(), m); !errors.Is(err, errBroken) || h.calls() != c.did {
					t.Errorf("%s, %s: did %q, %v", job, name, h.calls(), err)
				}
			})
		}
	}
}

// A vote still in flight would count for data that no longer exists (hazard 9 in docs/development/proofs.md).
func TestOverwrite_InvalidatesVote(t *testing.T) {
	for _, writes := range []memory.Unknown{memory.Known, memory.UnknownNotDone, memory.UnknownDone} {
		for job, replace := range replacements() {
			synctest.Test(t, func(t *testing.T) {
				m, h := asStandby(t)
				write(t, m, dcs.WriteSync(m.facts.Known.Cluster.Leader.ModRevision, 0, election.SyncState{
					Leader: "b", Standbys: []string{"a"},
				}))
				late := dcs.CastVote(m.facts.Known.Cluster, election.Vote{Name: "a", Epoch: 1, Timeline: 1, LSN: 100})
				m.facts.noVote = true // covers only previous agent processes
				h.during[job] = func() {
					if res, err := m.store.impl.Apply(t.Context(), late); err != nil || res.Done {
						t.Errorf("%s: the vote arrived: %t, %v", job, res.Done, err)
					}
				}
				m.faults(memory.Faults{Writes: writes})
				err := replace(t.Context(), m)
				if known := writes == memory.Known; (err == nil) != known || strings.Contains(h.calls(), job) != known {
					t.Errorf("%s, withdrawal outcome %d: did %q, %v", job, writes, h.calls(), err)
				}
			})
		}
	}
}

// Old start failures must not count against the new data. After a failed job the data is still diverged.
func TestOverwrite_ResetsResultsOnSuccess(t *testing.T) {
	for _, failure := range []error{nil, errBroken} {
		for job, replace := range replacements() {
			synctest.Test(t, func(t *testing.T) {
				m, h := asStandby(t)
				m.facts.Local.Divergence = election.DivergenceRewind
				m.facts.Results = m.facts.Results.With(election.JobResult{Kind: election.JobStart, Err: "diverged"})
				h.fail(job, failure)
				err := replace(t.Context(), m)
				_, remembered := outcome(m, election.JobStart)
				if done := failure == nil; !errors.Is(err, failure) || remembered == done || (m.facts.Local.Divergence == election.DivergenceNone) != done {
					t.Errorf("%s: %v, divergence %v, results %+v", job, err, m.facts.Local.Divergence, m.facts.Results)
				}
				if failure != nil && !m.Fencer.IsDown() {
					t.Errorf("%s: partly overwritten data was started: %q", job, h.calls())
				}
			})
		}
	}
}

// A verdict can cause a rewind, so it records the leader key that it applies to.
func TestCompare_VerdictNamesLeaderRevision(t *testing.T) {
	for name, c := range map[string]struct {
		found Comparison
		err   error
		want  election.Divergence
	}{
		"diverged":   {found: Comparison{Verdict: election.DivergenceRewind}, want: election.DivergenceRewind},
		"no verdict": {},
		"a failure":  {found: Comparison{Verdict: election.DivergenceClone}, err: errBroken},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			compared := m.facts.Known.Cluster.Leader.ModRevision
			h.compare = func() (Comparison, error) {
				m.locked(func() { m.facts.Known.Cluster.Leader.ModRevision++ })
				return c.found, c.err
			}
			execute(m, election.CompareHistory{Leader: "b"})
			res, _ := outcome(m, election.JobCompare)
			known := c.want != election.DivergenceUnknown
			if l := m.facts.Local; l.Divergence != c.want || (res.Err == "") != known || known && l.DivergenceFor != compared {
				t.Errorf("%s: divergence %v for revision %d, compared %d; result %+v", name, l.Divergence, l.DivergenceFor, compared, res)
			}
		})
	}
}

// Equal timeline numbers do not imply equal history (hazard 10 in docs/development/proofs.md).
func TestFollow_RequiresCompatibleHistory(t *testing.T) {
	for name, c := range map[string]struct {
		verdict         election.Divergence
		compare, reload error
		follows         string
	}{
		"compatible":       {follows: "b"},
		"it has diverged":  {verdict: election.DivergenceRewind, compare: errBroken},
		"unknown outcome":  {compare: errBroken},
		"the reload fails": {reload: errBroken},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			h.compare = func() (Comparison, error) { return Comparison{Verdict: c.verdict}, c.compare }
			h.fail("reload", c.reload)
			execute(m, election.Follow{Upstream: "b", ConnURL: "postgres://b/"})
			if l := m.latest().Local; l.Upstream != c.follows || l.Divergence != c.verdict {
				t.Errorf("%s: follows %q, divergence %v", name, l.Upstream, l.Divergence)
			}
		})
	}
}

func TestWhileSameLeader(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Member)
		ends   bool
	}{
		"nothing happens":      {func(*Member) {}, false},
		"another member leads": {func(m *Member) { m.facts.Known.Cluster.Leader.ModRevision++ }, true},
		"the agent stops":      {func(m *Member) { m.facts.stopping = true }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := asStandby(t)
			ctx, done := m.WhileSameLeader(t.Context(), m.latest(), time.Minute)
			defer done()
			pass(time.Second)
			m.locked(func() { c.change(m) })
			if pass(time.Second / 2); (ctx.Err() != nil) != c.ends {
				t.Errorf("%s: %v", name, ctx.Err())
			}
		})
	}
}
