package ui

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolling"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

// rollingInterval is the time between two steps, as in pghactl.
const rollingInterval = 3 * time.Second

// planRolling returns the rolling restart of the members that which selects. Its steps need plan.checked.
func planRolling(state *cluster.State, which string) (plan, error) {
	label, ok := map[string]string{
		"pending": "Members with a pending restart", "upgraded": "Members with a newer PostgreSQL installed",
		"all": "All members",
	}[which]
	if !ok {
		return plan{}, errhint.With(fmt.Errorf("members: invalid value %q", which), "use pending, upgraded or all")
	}
	sel := rolling.Selection{Pending: which == "pending", Upgraded: which == "upgraded"}
	p := plan{
		Title: "Rolling restart", Verb: "Restart", Member: label, Role: account.Operator,
		Href: Path + "/actions/rolling-restart?members=" + which, Command: sel.CommandLine(state.Scope),
		Effect: "The members restart one at a time, in this order, and their clients are disconnected. " +
			"The restart stops at the first problem.",
	}
	p.check = func(ctx context.Context, c *admin.Client, p plan) plan {
		steps, err := rolling.Runner{Admin: c}.Plan(ctx, state, sel)
		switch {
		case err != nil:
			p.Checks = []notice{*errorNotice(err)}
		case len(steps.Steps) == 0:
			p.Checks = []notice{{Tone: toneCritical, Text: "no member needs a restart"}}
		}
		for _, warning := range steps.Warnings {
			p.Checks = append(p.Checks, notice{Tone: toneWarning, Text: warning})
		}
		p.Steps = steps.Steps
		p.run = func(ctx context.Context, a actor) (string, error) {
			runner := rolling.Runner{
				Admin: c, Requester: a.requester, Timeout: progressTimeout, Interval: rollingInterval,
				Started: func(i int) { a.progress(fmt.Sprintf("step %d of %d: %s", i+1, len(steps.Steps), steps.Steps[i])) },
			}
			if done, err := runner.Run(ctx, steps); err != nil {
				return "", steps.Stopped(state.Scope, sel, done, fmt.Errorf("%s: %w", steps.Steps[done], withoutStatus(err)))
			}
			return "restarted " + strings.Join(steps.Remaining(0), ", "), nil
		}
		return p
	}
	return p, nil
}

// Order describes the steps, so that a form can show whether they are still the ones that the user has confirmed.
func (p plan) Order() string {
	var steps []string
	for _, s := range p.Steps {
		steps = append(steps, s.String())
	}
	return strings.Join(steps, "; ")
}
