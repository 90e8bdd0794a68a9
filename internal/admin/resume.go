package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// resumeCheckTimeout limits CheckResume. It is less than requestTimeout, because an agent runs the check as well.
const resumeCheckTimeout = 3 * time.Second

// EndsPause reports whether the dynamic configuration after resumes a cluster that before has paused.
func EndsPause(before, after []byte) bool {
	old, _, _ := config.ParseDynamic(before) // the agents do not apply an invalid configuration
	next, _, _ := config.ParseDynamic(after)
	return old.Pause && !next.Pause
}

// CheckResume returns an error unless the leader would learn that the pause has ended: its agent must respond, and be
// able to read the store. Its server would otherwise keep running beside the next primary. departed supplies the
// addresses of members that are no longer registered, and may be nil.
func CheckResume(
	ctx context.Context, agents *client.Client, state *cluster.State, departed []election.DepartedMember,
) error {
	name := state.UnfencedLeader()
	if name == "" || state.Config.StandbyCluster {
		return nil
	}
	leader, registered := state.Member(name)
	for _, m := range departed {
		if !registered && m.Name == name {
			leader = m.Member
		}
	}
	err := errors.New("it is not registered in the consensus store")
	if leader.APIURL != "" {
		ctx, cancel := context.WithTimeout(ctx, resumeCheckTimeout)
		defer cancel()
		var resp client.Response
		// An agent reads the store for this request.
		if resp, err = agents.Do(ctx, http.MethodGet, client.To(leader), "/cluster", nil); err == nil {
			err = resp.Err()
		}
	}
	if err == nil {
		return nil
	}
	if cause, ok := errors.AsType[*client.Error](err); ok {
		err = cause // without its hint, which would hide the one below
	}
	return errhint.With(fmt.Errorf("could not resume: the leader %s does not respond or cannot reach the consensus "+
		"store, and may still be running as a primary: %w", name, err), "%s", cluster.ResumeRemedy(state.Scope, name))
}

// checkResume calls CheckResume with the current state, because that of the caller may be as old as a prompt.
func (c *Client) checkResume(ctx context.Context) error {
	now, err := c.Load(ctx)
	if err != nil {
		return err
	}
	return CheckResume(ctx, c.opts.Agents, now, nil)
}

// resumeWithoutLeader ends the pause in the store, where no agent checks the change.
func (c *Client) resumeWithoutLeader(ctx context.Context, state *cluster.State) error {
	next, _, err := config.Patch(state.Config.Raw, map[string]any{"pause": nil})
	if err != nil {
		return fmt.Errorf("could not change the configuration: %w", err)
	}
	return c.writeConfig(ctx, state, next)
}
