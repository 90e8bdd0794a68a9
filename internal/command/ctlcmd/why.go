package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

type whyOptions struct {
	last      int
	verbose   bool
	decisions bool // show the decisions of healthy members too
	agents    []string
}

func newWhyCmd(a *app) *cobra.Command {
	var opt whyOptions
	cmd := &cobra.Command{
		Use:   "why [CLUSTER] [MEMBER…]",
		Short: "Explain what each member is doing, and why",
		Long: `Show the rule that currently applies on each member, and its reason. A healthy member takes one
line. For any other, its problems and most recent decisions follow, with the event that would change
them. If you name members or use --last, decisions, notices and failed tasks are always shown. -v
adds all background tasks.

This also works while the consensus store is down: use --agent, or an agent's configuration file
(-c).

The rules are described in /usr/share/doc/pgha/docs/reference/rules.md, and the limit of each wait
in /usr/share/doc/pgha/docs/reference/timeouts.md.`,
		Example: `  pghactl why
  pghactl why -v
  pghactl why node2 --last 10
  pghactl why -o json
  pghactl why --agent 10.0.0.1:8008`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if opt.last < 1 {
				return usagef("--last needs a positive number")
			}
			opt.decisions = opt.verbose || cmd.Flags().Changed("last")
			return a.runWhy(cmd.Context(), args, opt)
		},
		ValidArgsFunction: a.memberArgs,
	}
	cmd.Flags().IntVar(&opt.last, "last", 3, "number of decisions to show for each member")
	cmd.Flags().BoolVarP(&opt.verbose, "verbose", "v", false, "show the decisions and background tasks of all members")
	cmd.Flags().StringSliceVar(&opt.agents, "agent", nil, "query these agents (HOST:PORT) without the consensus store")
	return cmd
}

func (a *app) runWhy(ctx context.Context, args []string, opt whyOptions) error {
	s, c, names, err := a.connectOrDiscover(ctx, args, opt.agents)
	if err != nil {
		return err
	}
	defer s.close()
	members, err := admin.SelectMembers(c, names, "")
	if err != nil {
		return err
	}
	opt.decisions = opt.decisions || len(names) > 0
	explanations := parallel.Map(members, func(m cluster.Member) cluster.Report {
		return s.Explain(s.UnlessLost(ctx, c, m), c, []cluster.Member{m}, opt.last)[0]
	})
	doc := map[string]any{"cluster": c.Scope, "members": explanations}
	if err := a.print(doc, func(w io.Writer) { printExplanations(w, explanations, opt) }); err != nil {
		return err
	}
	if slices.ContainsFunc(explanations, func(e cluster.Report) bool { return e.Reachable }) {
		return nil
	}
	return errhint.With(errors.New("no member responded"),
		"run this on a host that can reach the members' REST API, or find the same decisions in the agents' logs")
}

// connectOrDiscover is like connectMembers, but finds the members through the agents if addresses are given, or if
// the consensus store is unavailable and the configuration file belongs to an agent.
func (a *app) connectOrDiscover(
	ctx context.Context, args, addresses []string,
) (*session, *cluster.State, []string, error) {
	if len(addresses) > 0 && len(args) > 0 {
		return nil, nil, nil, usagef("--agent cannot be combined with a cluster or member name")
	}
	settings, err := a.global.resolve(a.env, "")
	if err != nil {
		return nil, nil, nil, err
	}
	if len(addresses) == 0 {
		s, c, names, err := a.connectMembers(ctx, args)
		if settings.localAPI == "" || !errors.Is(err, dcs.ErrUnavailable) {
			return s, c, names, err
		}
		a.env.infof("%s", err)
		a.env.infof("querying the agent at %s and its peers instead", settings.localAPI)
		addresses = []string{settings.localAPI}
	}
	s, err := a.open(ctx, settings)
	if err != nil {
		return nil, nil, nil, err
	}
	return s, s.Discover(ctx, addresses), nil, nil
}

// printExplanations prints one line for each member, followed by the details that opt or its condition calls for.
func printExplanations(w io.Writer, explanations []cluster.Report, opt whyOptions) {
	label := func(e cluster.Report) string {
		return fmt.Sprintf("%s (%s, %s)", e.Member, titleRole(e.Role), e.State)
	}
	width := 0
	for _, e := range explanations {
		width = max(width, min(textWidth(label(e)), maxLabelWidth))
	}
	detailed := false
	for _, e := range explanations {
		if detailed {
			fmt.Fprintln(w)
		}
		c, text := yellow, "no decision yet"
		switch {
		case e.Error != "":
			c, text = red, "unavailable: "+e.Error
		case e.Now.Rule != "":
			text = fmt.Sprintf("%s [%s, %s]", e.Now.Reason, e.Now.Rule, roundMillis(e.Now.AgeMS))
			if e.Steady() && !slices.ContainsFunc(e.Now.Problems, needsAttention) {
				c = green
			}
		}
		if n := textWidth(label(e)); n > width {
			fmt.Fprintln(w, paint(w, c, label(e)))
			paragraph(w, "    ", text)
		} else {
			paragraph(w, paint(w, c, label(e))+strings.Repeat(" ", width-n)+columnGap, text)
		}
		detailed = e.Error == "" && printExplanation(w, e, opt)
	}
}

func needsAttention(p problem.Problem) bool { return p.Severity != problem.Info }

// maxLabelWidth is the width of a member's name, role and state beyond which the reason starts on a new line.
const maxLabelWidth = 40

// printExplanation prints the details of a member, and reports whether they included its decisions.
func printExplanation(w io.Writer, e cluster.Report, opt whyOptions) bool {
	now := e.Now
	for _, p := range now.Problems {
		text := p.String()
		if p.Summary == now.Reason {
			text = p.Remedy
		}
		if p.Code != problem.DecisionBlocked && (opt.decisions || needsAttention(p)) {
			paragraph(w, "  "+paint(w, severityColor(p.Severity), string(p.Severity)+":")+" ",
				text+" ["+string(p.Code)+"]")
		}
	}
	tasks := slices.DeleteFunc(slices.Clone(now.Tasks),
		func(t api.Task) bool { return !opt.verbose && (t.Failure == "" || !opt.decisions) })
	if !opt.verbose && e.Sync != nil && e.Sync.Applied == "yes" {
		e.Sync = nil
	}
	printFailoverState(w, e.Explanation)
	decisions := opt.decisions || !e.Steady()
	if decisions {
		printDecisions(w, e.Decisions)
	}
	printTasks(w, tasks)
	return decisions
}

func printDecisions(w io.Writer, decisions []api.Decision) {
	for _, d := range decisions {
		paragraph(w, "  "+d.At.Format("2006-01-02 15:04:05.000")+"  ", d.Rule)
		paragraph(w, "    ", d.Reason)
		for _, action := range d.Actions {
			paragraph(w, "    action: ", action)
		}
		if d.Result != "" {
			paragraph(w, "    result: ", d.Result)
		}
		if d.Change != "" {
			paragraph(w, "    would change: ", d.Change)
		}
	}
}

func printFailoverState(w io.Writer, state api.Explanation) {
	if f := state.Frozen; f != nil {
		text := fmt.Sprintf("for %s, to replace the leader of epoch %d (revision %d)",
			roundMillis(f.AgeMS), f.Epoch, f.LeaderRevision)
		if f.Proven {
			text += fmt.Sprintf("; WAL ends at %s on timeline %d", f.LSN, f.Timeline)
		} else {
			text += "; not yet verified that the WAL receiver has stopped"
		}
		if f.Voted {
			text += "; vote cast"
		} else {
			text += "; no vote yet"
		}
		paragraph(w, "  frozen  ", text)
	}
	if state.LostLeader != 0 {
		paragraph(w, "  leader lost  ", fmt.Sprintf(
			"PostgreSQL on the leader (revision %d) is down or unreachable", state.LostLeader))
	}
	if state.PromiseMS > 0 {
		paragraph(w, "  promised  ", fmt.Sprintf(
			"not to acquire the leader key for another %s (failsafe mode)", roundMillis(state.PromiseMS)))
	}
	if s := state.Sync; s != nil {
		set := cluster.VoterSet{Voters: s.Voters, Wait: s.Wait, Quorum: s.Quorum}
		text := cluster.QuorumConfig{Sets: []cluster.VoterSet{set}}.Describe()
		if s.Applied != "yes" {
			text += "; not yet verified that PostgreSQL has applied this"
		}
		paragraph(w, "  synchronous  ", text)
	}
}

// printTasks lists an agent's background tasks, grouped by when they run, with the age of their last run.
func printTasks(w io.Writer, tasks []api.Task) {
	var scopes []string
	byScope := map[string][]string{}
	for _, task := range tasks {
		text := task.Name
		if task.AgeMS > 0 {
			text += fmt.Sprintf(" (%s ago%s)", roundMillis(task.AgeMS), prefixed(", failed: ", task.Failure))
		}
		if len(byScope[task.Scope]) == 0 {
			scopes = append(scopes, task.Scope)
		}
		byScope[task.Scope] = append(byScope[task.Scope], text)
	}
	for _, scope := range scopes {
		fmt.Fprintln(w, "  tasks"+prefixed(": ", scope))
		paragraph(w, "    ", strings.Join(byScope[scope], ", "))
	}
}

func roundMillis(ms int64) time.Duration { return roundDuration(time.Duration(ms) * time.Millisecond) }
