package pooler

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

func TestAwaitOutage_NeedsEvidence(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	outage := func(tooFew bool, failure error) bool {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		checks := 0
		s := &Supervisor{local: pooler.endpoint}
		s.config.TooFewToCommit = func(context.Context) (bool, error) {
			if checks++; checks > 1 {
				cancel()
			}
			return tooFew, failure
		}
		return s.awaitOutage(ctx)
	}
	noAgent := errors.New("no agent responds")
	if !outage(true, nil) || outage(false, noAgent) {
		t.Error("without clients, only the agents' report must count")
	}
	run(t, pooler, "PAUSE")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	defer func() { cancel(); <-ended }()
	go func() {
		defer close(ended)
		for ctx.Err() == nil {
			_ = pooler.tryLogin(ctx, "app") // it waits for a server
		}
	}()
	for !pooler.lacksServers(t.Context()) {
		wait.Sleep(t.Context(), busyInterval)
	}
	if outage(false, nil) || !outage(false, noAgent) {
		t.Error("a waiting client must count only if no agent responds")
	}
}

// The route of this PgBouncer never leads to a server, and only the agent can end its pause.
func TestStopHook_DoesNotWaitForImpossiblePrimary(t *testing.T) {
	pooler := startPgBouncer(t, wildcard)
	m := managerOf(config.Poolers{}, pooler.Address)
	m.opts.Indispensable = func() bool { return true }
	pause, err := m.Pause(t.Context(), PauseOptions{Limit: config.MaxPoolerPause, BestEffort: true})
	must(t, err)
	route, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	defer route.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { // a wait for the route fails the test, because it leaves the pools paused
		if conn, err := route.Accept(); err == nil {
			cancel()
			_ = conn.Close()
		}
	}()
	pause.paused[0].routes = []endpoint{{Address: route.Addr().String(), User: config.DefaultPoolerUser}}
	m.forStop.Store(pause)
	m.end(ctx, feature.Env{}, feature.PlannedStop{Kind: feature.StopShutdown, Primary: true}, nil)
	if got := paused(t, pooler); got != "" || ctx.Err() != nil {
		t.Errorf("paused: %q; the route was probed: %t", got, ctx.Err() != nil)
	}
}
