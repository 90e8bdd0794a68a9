package peer

import (
	"context"
	"net"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi/client"
)

// farthestAnswer is what one question may take at all, whatever the silence is.
const farthestAnswer = 5 * time.Second

// LeaderHeartbeat puts questions to the leader.
type LeaderHeartbeat struct {
	now func() election.Instant
	// askAgent returns when the question was sent that the leader's agent answered.
	askAgent func(ctx context.Context, apiURL string, revision int64) (election.Instant, error)
	// askServer returns nil if the server at host:port answered anything.
	askServer func(ctx context.Context, addr string) error
	// Heard is told each answer, however late: whose, by the revision of the leader key, and when the question was sent.
	Heard func(revision int64, sent election.Instant)
}

// NewLeaderHeartbeat returns a LeaderHeartbeat that sends its requests through others, under the name self.
func NewLeaderHeartbeat(others *client.Client, self string, now func() election.Instant) LeaderHeartbeat {
	c := LeaderHeartbeat{now: now}
	if others == nil {
		return c
	}
	heartbeats := others.Heartbeats(client.HeartbeatOptions{Name: self, Now: now, Timeout: farthestAnswer})
	c.askServer = func(ctx context.Context, addr string) error { return postgres.Ask(ctx, "tcp", addr) }
	c.askAgent = func(ctx context.Context, apiURL string, revision int64) (election.Instant, error) {
		heartbeat, err := heartbeats.Ask(ctx, apiURL, revision)
		return heartbeat.Sent, err
	}
	return c
}

// Ask sends one heartbeat to the leader. It returns when the request that got a response was sent, or false if none did.
func (p *Peers) Ask(ctx context.Context, leader election.Member, revision int64, mute bool, within time.Duration) (election.Instant, bool) {
	server := ""
	if src, err := postgres.ParseSource(leader.Name, leader.ConnURL); err == nil {
		server = net.JoinHostPort(src.Host, src.Port)
	}
	return p.Heartbeat.ask(ctx, leader.APIURL, server, revision, mute, within)
}

// ask puts one question to the leader's agent, and if that has not answered by half the time, or has
// refused, to its server as well. It returns when the answered question was sent. Who is far away
// answers after the next question was asked, and is heard all the same.
func (c *LeaderHeartbeat) ask(ctx context.Context, apiURL, addr string, revision int64, mute bool, within time.Duration) (election.Instant, bool) {
	type answer struct {
		sent election.Instant
		err  error
	}
	answers := make(chan answer, 2)
	open := 0
	put := func(question func(context.Context) (election.Instant, error)) {
		open++
		go func() {
			lctx, cancel := context.WithTimeout(ctx, member.PaceOfSilence*within)
			defer cancel()
			sent, err := question(lctx)
			if err == nil {
				c.Heard(revision, sent)
			}
			answers <- answer{sent, err}
		}()
	}
	asked := addr == ""
	server := func() {
		if !asked {
			asked = true
			put(func(ctx context.Context) (election.Instant, error) {
				sent := c.now()
				return sent, c.askServer(ctx, addr)
			})
		}
	}
	if apiURL == "" {
		server()
	} else {
		named := revision
		if mute {
			named = 0
		}
		put(func(ctx context.Context) (election.Instant, error) { return c.askAgent(ctx, apiURL, named) })
	}
	half, whole := time.NewTimer(within/2), time.NewTimer(within)
	defer half.Stop()
	defer whole.Stop()
	for open > 0 {
		select {
		case got := <-answers:
			if got.err == nil {
				return got.sent, true
			}
			open--
			server()
		case <-half.C:
			server()
		case <-whole.C:
			return 0, false
		case <-ctx.Done():
			return 0, false
		}
	}
	return 0, false
}
