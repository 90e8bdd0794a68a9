package server

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// nextServer is a fencer whose server was started again.
type nextServer struct{ runFencer }

func (nextServer) Server() (postmaster int, dying, known bool) { return 8, false, true }

// What ends the streams of a shutdown must be free for the next one: a leader that led again soon was down for most of a minute.
func TestTheStreamsOfAShutdownAreLeftWithItsServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &serverStop{fencer: nextServer{}}
		s.left.Store(&leftStreams{postmaster: 7, patience: guestPatience})
		begun := time.Now()
		if err := s.streamsWork(nil)(t.Context()); err != nil || time.Since(begun) > 2*guestPatience || s.left.Load() != nil {
			t.Errorf("%v after %s, left %v", err, time.Since(begun), s.left.Load())
		}
	})
}

// stopped is the server of postmaster 7 with its fencer, and the part of the agent that stops it. Member b may stream from it.
type stopped struct {
	runFencer
	agenttest.Calls
	part  *serverStop
	facts Facts
	view  election.View
	// senders are those of this moment. A server that is busy does not tell of them.
	senders        []postgres.WalSender
	busy, stopping bool
	postmaster     int
	receiver       int // the one that connects
	refusal        error
	begun          time.Time
}

func toBeStopped() *stopped {
	s := &stopped{facts: Facts{Facts: new(member.Facts)}, postmaster: 7, begun: time.Now()}
	s.facts.Known.Cluster.Members = []election.Member{{Name: "b"}}
	s.part = &serverStop{Tracker: agenttest.Tracker(), pg: s, fencer: s, known: func() *election.View { return &s.view }, seen: s.facts.seen, guests: s.facts.guests}
	return s
}

func (s *stopped) Server() (postmaster int, dying, known bool) { return s.postmaster, false, true }
func (s *stopped) Stopping() bool                              { return s.stopping }
func (s *stopped) ReceiverConnects(int) int                    { return s.receiver }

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

// EndBackend ends the last process that a shutdown waits for.
func (s *stopped) EndBackend(postmaster, pid int) (bool, error) {
	s.Record("end %d of %d at %s", pid, postmaster, time.Since(s.begun))
	s.postmaster = 0
	return true, nil
}

func TestAShutdownWaitsForMembersButNotForOtherReceivers(t *testing.T) {
	members := []postgres.WalSender{{PID: 11, ApplicationName: "b"}}
	all := []postgres.WalSender{members[0], {PID: 12, ApplicationName: "pg_receivewal"}}
	for name, r := range map[string]struct {
		before, now []postgres.WalSender
		busy        bool
		to          string
		refusal     error
		did         string
	}{
		"only members receive":             {before: members, now: members, did: "stop at 0s"},
		"another receives":                 {before: all, now: all, did: "stop at 0s, end 12 of 7 at 500ms"},
		"another came after the last look": {before: members, now: all, did: "stop at 0s, end 12 of 7 at 500ms"},
		"another left after the last look": {before: all, now: members, did: "stop at 0s"},
		"the server is too busy to say":    {before: all, busy: true, did: "stop at 500ms, end 12 of 7 at 1s"},
		"the remote cluster is to lead":    {now: all, to: election.RemoteCluster, did: "stop at 0s, end 12 of 7 at 10s"},
		"the fencer does not stop it":      {now: all, refusal: errBroken, did: "stop at 0s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := toBeStopped()
			s.facts.said.Replication, s.senders, s.busy, s.view.Job.Detail, s.refusal = r.before, r.now, r.busy, r.to, r.refusal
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

func TestOnlyAShutdownThatWaitsForClientsIsEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := toBeStopped()
		if err := s.part.endSmartStop(t.Context()); err != nil || s.Take() != "" || agenttest.Problems(s.part.Tracker) != "" {
			t.Errorf("a server that runs is stopped: %v", err)
		}
		s.stopping = true
		if err := s.part.endSmartStop(t.Context()); err != nil || s.Take() != "stop at 0s" || agenttest.FirstRule(s.part.Tracker) != "server.told_to_stop" {
			t.Errorf("%v, told %q", err, agenttest.FirstRule(s.part.Tracker))
		}
	})
}

func TestAReceiverIsEndedWhenEachHostHasHadItsTime(t *testing.T) {
	for name, r := range map[string]struct {
		after100s func(*stopped)
		did       string
	}{
		"it hangs":            {func(*stopped) {}, "end 11 of 7 at 2m30s"},
		"it has two hosts":    {func(s *stopped) { s.view.Local.UpstreamConnURL = "postgres://b,c/" }, "end 11 of 7 at 5m0s"},
		"another one hangs":   {func(s *stopped) { s.receiver = 12 }, "end 12 of 7 at 4m10s"},
		"it has a connection": {func(s *stopped) { s.facts.Observation.WalReceiver = new(postgres.WalReceiver) }, ""},
		"it has given up":     {func(s *stopped) { s.receiver = 0 }, ""},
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
