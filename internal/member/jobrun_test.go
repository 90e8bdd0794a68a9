package member

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// lasting returns work that takes d and returns err.
func lasting(d time.Duration, err error) func(context.Context) error {
	return func(context.Context) error {
		time.Sleep(d)
		return err
	}
}

// runJob starts a job whose work stands for a call to the environment.
func runJob(m *Member, job election.Job, work func(context.Context) error) {
	held(m, m.jobs.runJob)(job, func(ctx context.Context) error {
		defer m.mu.release().Lock()
		return work(ctx)
	})
}

func TestJob_OneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := onHost(t)
		started := m.rt.Now()
		runJob(m, election.Job{Kind: election.JobClone}, lasting(time.Minute, nil))
		pass(time.Second)
		runJob(m, election.Job{Kind: election.JobStart}, lasting(0, nil))
		pass(time.Second)
		if job := m.latest().Job; job.Kind != election.JobClone || job.Since != started {
			t.Errorf("the job is %+v", job)
		}
		pass(time.Minute)
		runJob(m, election.Job{Kind: election.JobStart}, lasting(0, nil))
		synctest.Wait()
		if got := h.reporter.reports(); got != "clone starts, clone ends, start starts, start ends" {
			t.Errorf("reported: %s", got)
		}
	})
}

func TestJob_ResultIsRecorded(t *testing.T) {
	for name, c := range map[string]struct {
		err  error
		want election.JobResult // At is relative to the end of the work
	}{
		"a success":                    {},
		"a failure":                    {errBroken, election.JobResult{Err: "broken", Class: election.ClassOther, Failures: 1}},
		"a failure with extra backoff": {errRefused, election.JobResult{Err: "refused", Class: election.ClassRefused, Failures: 1, At: time.Minute}},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := onHost(t)
			m.facts.Doing = election.StateCreating
			runJob(m, election.Job{Kind: election.JobClone, For: 50}, lasting(time.Second, c.err))
			held(m, m.wakeup.Wait)(t.Context(), time.Millisecond) // the fencer has connected
			want := c.want
			want.Kind, want.For, want.At = election.JobClone, 50, want.At+m.rt.Now()+time.Second
			if !held(m, m.wakeup.Wait)(t.Context(), 2*time.Second) {
				t.Errorf("%s: the end of the job did not wake the loop", name)
			}
			synctest.Wait()
			if got, _ := outcome(m, election.JobClone); got != want || m.facts.Job != (election.Job{}) || m.facts.Doing != "" {
				t.Errorf("%s: result %+v, want %+v; job %+v, doing %q", name, got, want, m.facts.Job, m.facts.Doing)
			}
		})
	}
}

// The end of a job wakes the loop, which may start the job again. That must not become a busy loop.
func TestJob_ImmediateFailureBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := onHost(t)
		runJob(m, election.Job{Kind: election.JobStart}, lasting(0, errBroken))
		if pass(minBackoff / 2); m.latest().Job.Kind == election.JobNone {
			t.Error("the job ended without a backoff")
		}
		if pass(minBackoff); m.latest().Job.Kind != election.JobNone {
			t.Error("the job is still running")
		}
	})
}

// watched is a host that reports each observation of its server.
type watched struct {
	*host
	observe func(context.Context)
}

func (w watched) Observe(ctx context.Context, s *Observation) func() {
	w.observe(ctx)
	return w.host.Observe(ctx, s)
}

// The next decision must see the effects of a job, even of a cancelled one.
func TestJob_EndsAfterObservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := onHost(t)
		var during []election.JobKind
		m.server.impl = watched{h, func(ctx context.Context) {
			if ctx.Err() == nil {
				during = append(during, m.latest().Job.Kind)
			}
		}}
		runJob(m, election.Job{Kind: election.JobPromote}, lasting(time.Second, nil))
		m.CancelJob("a test")
		if pass(2 * time.Second); !slices.Equal(during, []election.JobKind{election.JobPromote}) {
			t.Errorf("observed during the jobs %q", during)
		}
	})
}

// A killed program fails with its own error, which must not be taken as a verdict on the data.
func TestJob_CancelledJobRunsUntilItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := onHost(t)
		runJob(m, election.Job{Kind: election.JobRewind}, func(ctx context.Context) error {
			<-ctx.Done()
			return lasting(2*time.Second, errBroken)(ctx)
		})
		execute(m, election.CancelJob{Why: "a test"})
		if job := m.latest().Job; job.Kind != election.JobRewind || !job.Cancelling {
			t.Errorf("while it ends the job is %+v", job)
		}
		pass(2 * time.Second)
		if res, _ := outcome(m, election.JobRewind); res.Class != election.ClassCanceled {
			t.Errorf("result %+v", res)
		}
		if m.CancelJob("too late"); m.latest().Job != (election.Job{}) {
			t.Errorf("after its end the job is %+v", m.latest().Job)
		}
	})
}

func TestExecute_LongActionsRunAsJobs(t *testing.T) {
	for _, c := range []struct {
		act  election.Action
		as   func(*testing.T) (*Member, *host)
		down bool
		kind election.JobKind
		did  string
	}{
		{election.StartStandby{Upstream: "b", ConnURL: "postgres://b/"}, asStandby, true, election.JobStart, "standby"},
		{election.StartPrimary{}, asPrimary, true, election.JobStart, "primary"},
		{election.Demote{}, asPrimary, false, election.JobDemote, "immediate"},
		{election.StopServer{Fast: true}, asPrimary, false, election.JobStop, "checkpoint clean"},
		{election.RestartServer{}, asPrimary, false, election.JobRestart, "checkpoint clean primary"},
		{election.RestartServer{}, asStandby, false, election.JobRestart, "clean standby"},
		{election.Rewind{Source: "b"}, asStandby, false, election.JobRewind, "clean archive rewind"},
		{election.Clone{Source: "b"}, asStandby, false, election.JobClone, "clean archive clone standby"},
		{election.Clone{}, onHost, true, election.JobClone, "clone standby"},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := c.as(t)
			if c.down {
				h.down()
			}
			execute(m, c.act)
			if res, ended := outcome(m, c.kind); !ended || res.Err != "" || h.calls() != c.did {
				t.Errorf("%#v: did %q, want %q; result %+v", c.act, h.calls(), c.did, res)
			}
		})
	}
}

func TestStartPrimary_RefusedIfKeyMayBeReleased(t *testing.T) {
	for name, change := range map[string]func(*Member){
		"the leader lease was dropped":   func(m *Member) { m.facts.Drop(true) },
		"the key may have been released": func(m *Member) { m.facts.Release(m.facts.Leadership.Revision) },
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asPrimary(t)
			h.down()
			v := m.latest()
			change(m)
			if err := held(m, m.starter.startPrimary)(t.Context(), v); err == nil || h.calls() != "" {
				t.Errorf("%s: did %q, %v", name, h.calls(), err)
			}
		})
	}
}

// A leader whose server never starts must release its key, so a late failure must count as a failure.
func TestStart_LateOutcomeIsRecorded(t *testing.T) {
	for state, failures := range map[election.ServerState]int{election.ServerRunning: 0, election.ServerDown: 1} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			h.down()
			h.fail("accept", errBroken)
			execute(m, election.StartStandby{})
			pass(startTimeout)
			held(m, m.observer.noteLateStart)(election.ServerStarting)
			if res, ended := outcome(m, election.JobStart); ended || m.facts.Job.Kind != election.JobNone {
				t.Errorf("while the server starts: result %+v, job %+v", res, m.facts.Job)
			}
			held(m, m.observer.noteLateStart)(state)
			held(m, m.observer.noteLateStart)(election.ServerDown) // unrelated to the start
			if res, ended := outcome(m, election.JobStart); !ended || res.Failures != failures {
				t.Errorf("server %v: result %+v", state, res)
			}
		})
	}
}

// A standby may accept connections before it reaches the WAL record on which every start fails.
func TestStart_ExitDuringLocalReplayIsFailure(t *testing.T) {
	gaveUp := fencer.ExitStatus{Known: true, Code: 1}
	for name, c := range map[string]struct {
		exit            fencer.ExitStatus
		replay          error
		streams, leads  bool
		failuresPerExit int
	}{
		"replay fails":                 {exit: gaveUp, replay: errBroken, failuresPerExit: 1},
		"a backend crashes":            {exit: gaveUp},
		"a shutdown with a forged log": {exit: fencer.ExitStatus{Known: true}, replay: errBroken},
		"a kill with a forged log":     {exit: fencer.ExitStatus{Known: true, Signal: 9}, replay: errBroken},
		"the standby has streamed":     {exit: gaveUp, replay: errBroken, streams: true},
		"the standby was promoted":     {exit: gaveUp, replay: errBroken, leads: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			h.down()
			h.fail("replay", c.replay)
			for exits := 1; exits <= 3; exits++ {
				execute(m, election.StartStandby{})
				if res, _ := outcome(m, election.JobStart); res.Err != "" {
					t.Fatalf("%s: the start has failed: %+v", name, res)
				}
				m.locked(func() {
					if m.facts.Local.Streaming = c.streams; c.leads {
						m.facts.Local.Role = pgstate.RolePrimary
					}
				})
				pid := int(h.pid.Swap(0))
				h.with(func() { h.state.LastExitPid, h.state.LastExit = pid, c.exit })
				m.Fencer.Event(fencer.Event{Kind: fencer.EventExited, Pid: pid, Status: c.exit})
				m.ObserveNow(t.Context())
				m.locked(func() { m.facts.Local = election.Local{Data: election.DataCluster, Server: election.ServerDying} })
				m.Fencer.Event(fencer.Event{Kind: fencer.EventDown, Pid: pid})
				m.ObserveNow(t.Context())
				m.ObserveNow(t.Context()) // an exit counts once
				if res, _ := outcome(m, election.JobStart); res.Failures != exits*c.failuresPerExit {
					t.Errorf("%s: after %d exits, the result is %+v", name, exits, res)
				}
			}
		})
	}
}

func TestRestart_RepliesToOperator(t *testing.T) {
	for name, c := range map[string]struct {
		act                  election.Action
		fails, did, response string
	}{
		"a restart":                        {act: election.RestartServer{Command: 4}, did: "clean standby"},
		"the server would not start again": {act: election.RestartServer{Command: 4}, fails: "can", response: "broken"},
		"a server that was down":           {act: election.StartStandby{}, did: "standby"},
		"a server that stays down":         {act: election.StartStandby{}, fails: "standby", did: "standby", response: "could not start PostgreSQL: broken"},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			if _, start := c.act.(election.StartStandby); start {
				h.down()
			}
			m.facts.commands = []election.Command{
				{ID: 4, Kind: election.CommandRestart}, {ID: 5, Kind: election.CommandReinit},
			}
			h.fail(c.fails, errBroken)
			execute(m, c.act)
			if got := h.reporter.replied(); !maps.Equal(got, map[uint64]string{4: c.response}) || len(m.facts.commands) != 1 || h.calls() != c.did {
				t.Errorf("%s: did %q, replies %v, pending commands %+v", name, h.calls(), got, m.facts.commands)
			}
		})
	}
}
