package ui

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

const (
	// progressTimeout is how long a role change or restart may make no progress, as in pghactl.
	progressTimeout = 2 * time.Minute
	reinitTimeout   = 24 * time.Hour
)

// plan describes an action on the current state of the cluster, and performs it.
type plan struct {
	Title, Effect string
	Verb          string // the label of its button
	Href          string
	Member        string
	Command       string // the equivalent pghactl command
	// Role is the least role that may perform the action. Empty means administrator.
	Role account.Role
	// Destructive actions can lose data or interrupt clients without a successor. The user must type Member.
	Destructive bool
	Checks      []notice

	move *cluster.Move
	run  func(ctx context.Context, c *admin.Client, requester string) (message string, err error)
}

// Refused reports whether a check rules the action out.
func (p plan) Refused() bool {
	return slices.ContainsFunc(p.Checks, func(n notice) bool { return n.Tone == toneCritical })
}

// Verdict summarizes the checks.
func (p plan) Verdict() notice {
	switch {
	case p.Refused():
		return notice{Tone: toneCritical, Text: "not possible"}
	case slices.ContainsFunc(p.Checks, func(n notice) bool { return n.Tone == toneWarning }):
		return notice{Tone: toneWarning, Text: "with warnings"}
	}
	return notice{Tone: toneOK, Text: "ready"}
}

// checked adds the pre-flight checks of a switchover or failover, which query agents.
func (p plan) checked(ctx context.Context, c *admin.Client, state *cluster.State) plan {
	if p.move == nil {
		return p
	}
	for _, check := range c.Preflight(ctx, state, *p.move) {
		n := notice{toneOf(check.Severity), check.Summary, check.Remedy}
		if check.Severity == problem.Info {
			n.Tone = toneOK
		}
		p.Checks = append(p.Checks, n)
	}
	return p
}

func memberHref(action, name string) string {
	return Path + "/actions/" + action + "?member=" + url.QueryEscape(name)
}

func planMove(state *cluster.State, m cluster.Member, failover bool) plan {
	move := cluster.Move{Leader: state.Leader.Name, Candidate: m.Name}
	p := plan{
		Title: "Switch over to " + m.Name, Verb: "Switch over", Member: m.Name, move: &move, Role: account.Operator,
		Effect: fmt.Sprintf("The leader %s shuts down cleanly, and %s is promoted once it has all WAL. "+
			"Clients are disconnected, and no commit is lost.", move.Leader, m.Name),
		Command: commandLine("switchover", state.Scope, "--leader", move.Leader, "--candidate", m.Name),
	}
	if failover {
		move.Leader, move.Failover = "", true
		p.Title = "Fail over to " + m.Name
		p.Verb, p.Role = "Fail over", account.Administrator
		p.Destructive = true
		p.Effect = fmt.Sprintf("Member %s is promoted even if it lacks commits. Those commits are lost.", m.Name)
		p.Command = commandLine("failover", state.Scope, "--candidate", m.Name)
	}
	p.Href = memberHref(move.Kind(), m.Name)
	p.run = func(ctx context.Context, c *admin.Client, requester string) (string, error) {
		move.Requester = requester
		result, err := c.Switchover(ctx, state, move, progressTimeout)
		return result.Message, err
	}
	return p
}

func planRestart(state *cluster.State, m cluster.Member) plan {
	p := plan{
		Title: "Restart " + m.Name, Verb: "Restart", Member: m.Name, Href: memberHref("restart", m.Name),
		Effect: fmt.Sprintf("PostgreSQL on %s shuts down cleanly and starts again. Its clients are disconnected.",
			m.Name),
		Command:     commandLine("restart", state.Scope, m.Name),
		Role:        account.Operator,
		Destructive: true,
	}
	if state.IsLeader(m) {
		p.Checks = append(p.Checks, notice{
			Tone: toneWarning,
			Text: "this is the leader: writes fail until it has started",
		})
	}
	if m.PendingRestart {
		p.Checks = append(p.Checks, notice{
			Tone: toneInfo,
			Text: "applies " + cluster.PendingReasons(m.PendingReason, 0, ", "),
		})
	}
	p.run = func(ctx context.Context, c *admin.Client, _ string) (string, error) {
		request := admin.RestartRequest{Members: []string{m.Name}, Wait: true, WaitTimeout: progressTimeout}
		results, err := c.Restart(ctx, state, request)
		if err != nil {
			return "", err
		}
		return "PostgreSQL is running again", results[0].Err
	}
	return p
}

func planReinit(state *cluster.State, m cluster.Member) plan {
	p := plan{
		Title: "Reinitialize " + m.Name, Verb: "Reinitialize", Member: m.Name, Href: memberHref("reinit", m.Name),
		Effect:      fmt.Sprintf("The data directory of %s is replaced with a new base backup.", m.Name),
		Command:     commandLine("reinit", state.Scope, m.Name),
		Destructive: true,
	}
	if err := admin.CheckReinit(state, m); err != nil {
		p.Checks = []notice{*errorNotice(err)}
	}
	p.run = func(ctx context.Context, c *admin.Client, _ string) (string, error) {
		before := c.DataID(ctx, m)
		result := c.Reinit(ctx, state, m, admin.ReinitOptions{})
		if result.OK {
			result = c.WaitReinit(ctx, m, before, reinitTimeout)
		}
		return "PostgreSQL is running on the new data directory", result.Err
	}
	return p
}

func planPause(state *cluster.State, pause bool) plan {
	name, outcome := "resume", "maintenance mode is off"
	p := plan{
		Title:  "Resume the cluster",
		Verb:   "Resume",
		Effect: "Ends maintenance mode. Automatic failover is on again.",
	}
	if pause {
		name, outcome = "pause", "maintenance mode is on"
		p = plan{
			Title: "Pause the cluster", Verb: "Pause",
			Effect: "Starts maintenance mode. PostgreSQL keeps running, but there is no automatic failover.",
		}
	}
	p.Href, p.Command = Path+"/actions/"+name, commandLine(name, state.Scope)
	p.Role = account.Operator
	if pause == state.Config.Pause {
		p.Checks = []notice{{Tone: toneCritical, Text: outcome + " already"}}
	}
	p.run = func(ctx context.Context, c *admin.Client, _ string) (string, error) {
		_, err := c.SetPause(ctx, state, admin.PauseRequest{Pause: pause, Wait: true})
		return outcome, err
	}
	return p
}

func planBackup(state *cluster.State, kind string) (plan, error) {
	types := []string{string(repo.Full), string(repo.Differential), string(repo.Incremental)}
	if !slices.Contains(types, kind) {
		return plan{}, errhint.With(fmt.Errorf("type: invalid value %q", kind), "use %s", strings.Join(types, ", "))
	}
	return plan{
		Title: sentence(kind) + " backup", Verb: "Start backup", Href: Path + "/actions/backup?type=" + kind,
		Effect:  "The leader writes a backup to the first repository. Clients are not interrupted.",
		Command: commandLine("backup", "now", state.Scope, "--type", kind),
		Role:    account.Operator,
		run: func(ctx context.Context, c *admin.Client, _ string) (string, error) {
			record, err := backup.Start(ctx, c, state, backup.Params{Type: repo.Type(kind)})
			if err != nil {
				return "", err
			}
			if _, err := c.WaitOperation(ctx, record.ID, func(feature.Record) {}); err != nil {
				// The outcome is shown without sign-in, so it must not include the output of the backup tool.
				return "", errhint.With(errors.New("the backup did not complete"), "%s",
					commandLine("operations", "show", state.Scope, strconv.FormatUint(record.ID, 10)))
			}
			return "the backup is complete", nil
		},
	}, nil
}
