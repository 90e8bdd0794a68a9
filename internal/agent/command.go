package agent

import (
	"cmp"
	"context"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// commandPollInterval is how often a requester checks whether its command is still being prepared.
const commandPollInterval = 100 * time.Millisecond

// commandResult is the end of a command.
type commandResult struct {
	// reason is why the command was refused or has failed. It is empty on success.
	reason string
	// withdrawn is true if the command ended before any job had started it.
	withdrawn bool
}

// runCommand submits a command to the decision loop and waits for its outcome. seen is the view on which the request
// was accepted. A command that has not started is withdrawn when ctx ends, when its client disconnects, or when nothing
// prepares it. runCommand returns an error only if the command has started and ctx ends before its outcome.
func (a *Agent) runCommand(ctx context.Context, seen *election.View, c election.Command) (commandResult, error) {
	id, outcome := a.outcomes.register()
	c.ID = id
	c.RequestedAt = a.Now()
	c.Seen = seen.Premise()
	a.facts.With(func(f *server.Facts) { f.AddCommand(c) })
	a.wake()
	why := ""
	poll := time.NewTicker(commandPollInterval)
	defer poll.Stop()
	for idleSince := c.RequestedAt; why == ""; {
		select {
		case reason := <-outcome:
			return commandResult{reason: reason}, nil
		case <-ctx.Done():
			why = "it did not start in time: " + a.currentDecision()
		case <-restapi.ClientGone(ctx):
			why = "the client disconnected before it started"
		case <-poll.C:
			if v := a.view(); c.Preparing(v) {
				idleSince = v.Now
			} else if v.Now-idleSince >= election.CommandIdleTimeout {
				why = a.currentDecision()
			}
		}
	}
	if a.m.WithdrawCommand(id, why) {
		return commandResult{reason: why, withdrawn: true}, nil
	}
	select {
	case reason := <-outcome:
		return commandResult{reason: reason}, nil
	case <-ctx.Done():
		return commandResult{}, ctx.Err()
	}
}

// currentDecision describes what the decision loop does instead of a command, and what would change that.
func (a *Agent) currentDecision() string {
	_, plan, _ := a.Journal.View()
	if plan.Change == "" {
		return cmp.Or(plan.Reason, "the agent is starting")
	}
	return plan.Reason + "; waiting for: " + plan.Change
}
