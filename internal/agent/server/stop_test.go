package server

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// nextServer is a fencer whose server has been restarted.
type nextServer struct{ runFencer }

func (nextServer) Server() (postmaster int, dying, known bool) { return 8, false, true }

// Regression: the task kept running for the previous shutdown, which delayed the next one by most of a minute.
func TestStreamsWork_EndsWithItsPostmaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &serverStop{fencer: nextServer{}}
		s.left.Store(&pendingSenders{postmaster: 7})
		begun := time.Now()
		if err := s.streamsWork(nil)(t.Context()); err != nil || time.Since(begun) > 2*externalReceiverTimeout || s.left.Load() != nil {
			t.Errorf("%v after %s, left %v", err, time.Since(begun), s.left.Load())
		}
	})
}

// stopped is a fake server with postmaster 7, its fencer, and the serverStop under test. Member b may stream from it.
type stopped struct {
	runFencer
	agenttest.Calls
	part  *serverStop
	facts Facts
	view  election.View
	// senders are the current WAL senders. A busy server does not return them.
	senders    []postgres.WalSender
	busy       bool
	postmaster int
	receiver   int // PID of a connecting WAL receiver
	archiver   postgres.ArchiverCall
	refusal    error
	begun      time.Time
}

func toBeStopped() *stopped {
	s := &stopped{facts: Facts{Facts: new(member.Facts)}, postmaster: 7, begun: time.Now()}
	s.facts.Known.Cluster.Members = []election.Member{{Name: "b"}}
	s.part = &serverStop{Tracker: agenttest.Tracker(), pg: s, observe: s.Observe, fencer: s, known: func() *election.View { return &s.view }, lastObservation: s.facts.lastObservation, dispensableSenders: s.facts.dispensableSenders}
	return s
}

func (s *stopped) Server() (postmaster int, dying, known bool) { return s.postmaster, false, true }
func (s *stopped) FinalArchiverCall(int) postgres.ArchiverCall { return s.archiver }
func (s *stopped) ConnectingReceiver(int) int                  { return s.receiver }

func (s *stopped) Stop(_ context.Context, mode fencer.StopMode) error {
	if mode != fencer.Fast {
		return fmt.Errorf("not a clean shutdown: %v", mode)
	}
	s.Record("stop at %s", time.Since(s.begun))
	return s.refusal
}

func (s *stopped) Observe(ctx context.Context) (postgres.Observation, error) {
	if s.busy {
		<-ctx.Done()
		return postgres.Observation{}, ctx.Err()
	}
	return postgres.Observation{Replication: s.senders}, nil
}

// TerminateBackend terminates the last process that the shutdown waits for.
func (s *stopped) TerminateBackend(postmaster, pid int) (bool, error) {
	s.Record("end %d of %d at %s", pid, postmaster, time.Since(s.begun))
	s.postmaster = 0
	return true, nil
}

func TestStopCleanly_TerminatesOnlyExternalSenders(t *testing.T) {
	members := []postgres.WalSender{{PID: 11, ApplicationName: "b"}}
	all := []postgres.WalSender{members[0], {PID: 12, ApplicationName: "pg_receivewal"}}
	for name, r := range map[string]struct {
		before, now []postgres.WalSender
		busy        bool
		to          string
		refusal     error
		did         string
	}{
		"only members":                            {before: members, now: members, did: "stop at 0s"},
		"external receiver":                       {before: all, now: all, did: "stop at 0s, end 12 of 7 at 500ms"},
		"connected after the last observation":    {before: members, now: all, did: "stop at 0s, end 12 of 7 at 500ms"},
		"disconnected after the last observation": {before: all, now: members, did: "stop at 0s"},
		"server too busy to respond":              {before: all, busy: true, did: "stop at 500ms, end 12 of 7 at 1s"},
		"demotion to a standby cluster":           {now: all, to: pgstate.RemoteCluster, did: "stop at 0s, end 12 of 7 at 10s"},
		"fencer refuses the stop":                 {now: all, refusal: errBroken, did: "stop at 0s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := toBeStopped()
			s.facts.lastResponse.Replication, s.senders, s.busy, s.view.Job.Peer, s.refusal = r.before, r.now, r.busy, r.to, r.refusal
			err := s.part.StopCleanly(t.Context())
			if do := s.part.streamsWork(nil); do != nil {
				err = errors.Join(err, do(t.Context()))
			}
			if did := s.Take(); !errors.Is(err, r.refusal) || did != r.did || s.part.streamsWork(nil) != nil {
				t.Errorf("%s: %v, did %q, left %v", name, err, did, s.part.left.Load())
			}
		})
	}
}

func TestStopCleanly_HandOverWaitsOnlyForCandidate(t *testing.T) {
	for name, r := range map[string]struct {
		job       election.Job
		connected []election.Walsender
		did       string
	}{
		"c was responding":              {election.Job{Kind: election.JobHandOver, Peer: "b"}, []election.Walsender{{Name: "c"}}, "stop at 0s, end 12 of 7 at 500ms"},
		"c was stalled":                 {election.Job{Kind: election.JobHandOver, Peer: "b"}, nil, "stop at 0s, end 12 of 7 at 50ms"},
		"stop without a candidate":      {election.Job{Kind: election.JobStop}, nil, "stop at 0s"},
		"demotion to a standby cluster": {election.Job{Kind: election.JobHandOver, Peer: pgstate.RemoteCluster}, nil, "stop at 0s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := toBeStopped()
			s.facts.Known.Cluster.Members = []election.Member{{Name: "b"}, {Name: "c"}}
			s.senders = []postgres.WalSender{{PID: 11, ApplicationName: "b"}, {PID: 12, ApplicationName: "c"}}
			s.view.Job, s.facts.Local.Walsenders = r.job, r.connected
			err := s.part.StopCleanly(t.Context())
			if do := s.part.streamsWork(nil); do != nil {
				err = errors.Join(err, do(t.Context()))
			}
			if did := s.Take(); err != nil || did != r.did {
				t.Errorf("%s: %v, did %q, want %q", name, err, did, r.did)
			}
		})
	}
}

func TestStopHangs_ArchiverUnlessRemoteClusterNeedsIt(t *testing.T) {
	for peer, want := range map[string]bool{"b": true, pgstate.RemoteCluster: false} {
		s, now := toBeStopped(), time.Minute
		s.part.Clock = func() election.Instant { return now }
		s.archiver.PID, s.view.Job.Peer = 9, peer
		early := s.part.StopHangs()
		now += 2 * finalArchiverTimeout
		if got := s.part.StopHangs(); early || got != want {
			t.Errorf("handover to %s: hangs at once %t, later %t", peer, early, got)
		}
	}
}

func TestEndHungReceiver_TimeoutPerHost(t *testing.T) {
	for name, r := range map[string]struct {
		after100s func(*stopped)
		did       string
	}{
		"it hangs":            {func(*stopped) {}, "end 11 of 7 at 2m30s"},
		"it has two hosts":    {func(s *stopped) { s.view.Local.UpstreamConnURL = "postgres://b,c/" }, "end 11 of 7 at 5m0s"},
		"another one hangs":   {func(s *stopped) { s.receiver = 12 }, "end 12 of 7 at 4m10s"},
		"it has a connection": {func(s *stopped) { s.facts.Observation.WalReceiver = new(postgres.WalReceiver) }, ""},
		"it has exited":       {func(s *stopped) { s.receiver = 0 }, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := toBeStopped()
			s.receiver = 11
			for ; time.Since(s.begun) < 10*time.Minute && len(s.Calls) == 0; <-time.After(5 * time.Second) {
				if time.Since(s.begun) == 100*time.Second {
					r.after100s(s)
				}
				if err := s.part.endHungReceiver(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if did := s.Take(); did != r.did || s.part.StopHangs() != (did != "") {
				t.Errorf("%s: did %q, a shutdown would hang: %t", name, did, s.part.StopHangs())
			}
		})
	}
}
