package peer

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

var errNoResponse = errors.New("no response")

// fakeLeader has configurable responses.
type fakeLeader struct {
	agent, server func(ctx context.Context) error
}

const interval = 250 * time.Millisecond

// sender returns a function that sends one heartbeat to l.
func (l fakeLeader) sender(ctx context.Context, received func()) func() election.HeartbeatResult {
	c := &LeaderHeartbeat{OnResponse: func(int64, election.Instant) { received() }}
	c.pingAgent = func(ctx context.Context, _ client.Target, _ member.Heartbeat) (election.Instant, error) {
		return time.Hour, l.agent(ctx)
	}
	c.pingServer = func(ctx context.Context, _ string, accepted func()) error {
		accepted()
		return l.server(ctx)
	}
	to := election.Member{Name: "a", APIURL: "http://a/patroni", ConnURL: "postgres://a:5432/postgres"}
	return func() election.HeartbeatResult {
		return c.send(ctx, to, member.Heartbeat{Revision: 7, Interval: interval, Due: interval})
	}
}

func respondsAfter(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		wait.Sleep(ctx, d)
		return ctx.Err()
	}
}

func resigns(context.Context) error   { return client.ErrNotLeading }
func responses(context.Context) error { return nil }
func refuses(context.Context) error   { return syscall.ECONNREFUSED }
func resets(context.Context) error    { return syscall.ECONNRESET }

func hangs(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestHeartbeat_AcceptsAnyResponseWithinTimeout(t *testing.T) {
	const bound = 2 * interval
	unexpected := func(context.Context) error {
		t.Error("the server was pinged although the agent responded")
		return nil
	}
	rows := []struct {
		name   string
		leader fakeLeader
		want   election.HeartbeatResult
	}{
		{"agent responds", fakeLeader{respondsAfter(interval), unexpected}, election.HeartbeatAgent},
		{"agent has resigned", fakeLeader{resigns, unexpected}, election.HeartbeatRefused},
		{"agent down, server responds", fakeLeader{refuses, responses}, election.HeartbeatServer},
		{"agent hangs, server responds", fakeLeader{hangs, responses}, election.HeartbeatServer},
		{"both are gone", fakeLeader{refuses, refuses}, election.HeartbeatRefused},
		{"agent down, server hangs", fakeLeader{refuses, hangs}, election.HeartbeatMissed},
		{"agent resets the connection, server down", fakeLeader{resets, refuses}, election.HeartbeatMissed},
		{"both hang", fakeLeader{hangs, hangs}, election.HeartbeatMissed},
		{"server down, agent responds late", fakeLeader{respondsAfter(bound - 1), refuses}, election.HeartbeatAgent},
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			// synctest's clock advances only when all goroutines are blocked, so machine load has no effect.
			synctest.Test(t, func(t *testing.T) {
				clock := time.Now()
				if result := r.leader.sender(t.Context(), func() {})(); result != r.want {
					t.Errorf("got result %d, want %d", result, r.want)
				}
				if took := time.Since(clock); took > bound {
					t.Errorf("took %s with a bound of %s", took, bound)
				}
			})
		})
	}
}

// An overloaded or distant leader responds to everything, but long after the next heartbeat is due.
func TestHeartbeat_SlowLeaderIsNeitherLostNorFlooded(t *testing.T) {
	slow := respondsAfter(2 * time.Second)
	for _, agent := range []func(context.Context) error{slow, refuses} {
		synctest.Test(t, func(t *testing.T) {
			var pings atomic.Int32
			leader := fakeLeader{agent, func(ctx context.Context) error {
				defer pings.Add(-1)
				if pings.Add(1) > 1 {
					t.Error("the server got a ping before it had responded to the last one")
				}
				return slow(ctx)
			}}
			start := time.Now()
			var responded atomic.Int64
			send := leader.sender(t.Context(), func() { responded.Store(int64(time.Since(start))) })
			for range 100 {
				next := time.After(interval)
				result := send()
				silence := time.Since(start) - time.Duration(responded.Load())
				if result == election.HeartbeatRefused || silence >= 3*time.Second {
					t.Fatalf("result %d after %s without a response", result, silence)
				}
				<-next
			}
		})
	}
}

func TestHeartbeat_LateServerDoesNotRefuteAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := fakeLeader{func(ctx context.Context) error {
			wait.Sleep(ctx, 2*interval-1)
			return resigns(ctx)
		}, respondsAfter(time.Second)}
		send := leader.sender(t.Context(), func() { t.Error("the server's response was recorded") })
		for range 5 {
			if result := send(); result != election.HeartbeatRefused {
				t.Errorf("got result %d", result)
			}
		}
	})
}
