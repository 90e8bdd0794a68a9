package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi/client"
)

// moveOptions are the flags of switchover and failover.
type moveOptions struct {
	cluster.Move
	scheduled string
	force     bool
}

// moveLimit bounds the wait for an answer. The agent itself gives up after 2·max(10 s, loop_wait)
// (row R-108); this is only for one that hangs.
const moveLimit = 5 * time.Minute

func newSwitchoverCmd(a *app) *cobra.Command {
	var opt moveOptions
	cmd := &cobra.Command{
		Use:   "switchover [CLUSTER]",
		Short: "Move the leader to another member in good order",
		Long: `Move the leader to another member: the old leader is shut down cleanly, the candidate receives everything,
then it takes over. Nothing that was committed is lost.

What speaks against it is shown first; what makes it impossible stops it before anything is touched.
Without --candidate the agents choose the best standby.`,
		Example: `  pghactl switchover demo
  pghactl switchover demo --leader a --candidate b --force
  pghactl switchover demo --candidate b --scheduled 2031-05-04T03:00Z`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runMove(cmd.Context(), firstArg(args), opt)
		},
	}
	f := cmd.Flags()
	f.StringVar(&opt.Leader, "leader", "", "the present leader; it is an error if another one leads")
	f.StringVar(&opt.Leader, "primary", "", "the same as --leader")
	oldLeaderFlags(cmd, &opt.Leader, "master")
	f.StringVar(&opt.Candidate, "candidate", "", "the member to lead next")
	f.StringVar(&opt.scheduled, "scheduled", "", "when, such as 2031-05-04T03:00Z, +30m or now")
	addForce(cmd, &opt.force)
	a.completeMembers(cmd, "leader")
	a.completeMembers(cmd, "candidate")
	return cmd
}

func newFailoverCmd(a *app) *cobra.Command {
	opt := moveOptions{Move: cluster.Move{Failover: true}}
	cmd := &cobra.Command{
		Use:   "failover [CLUSTER]",
		Short: "Make a member the leader, though the cluster would not",
		Long: `Make the named member the leader when there is none, or when the present one must go. Unlike switchover it may
choose a member that lacks commits: how many bytes it is behind is shown before.

Use switchover while the leader is healthy.`,
		Example: `  pghactl failover demo --candidate b
  pghactl failover demo --candidate b --force`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			opt.Failover = opt.Leader == "" // who names the leader means a switchover
			return a.runMove(cmd.Context(), firstArg(args), opt)
		},
	}
	cmd.Flags().StringVar(&opt.Candidate, "candidate", "", "the member to lead next")
	oldLeaderFlags(cmd, &opt.Leader, "leader", "primary", "master")
	addForce(cmd, &opt.force)
	a.completeMembers(cmd, "candidate")
	return cmd
}

// oldLeaderFlags are names that patronictl had for the leader, and that scripts still use.
func oldLeaderFlags(cmd *cobra.Command, leader *string, names ...string) {
	for _, name := range names {
		cmd.Flags().StringVar(leader, name, "", "the present leader")
		cmd.Flags().Lookup(name).Hidden = true
	}
}

func (a *app) runMove(ctx context.Context, name string, opt moveOptions) error {
	var err error
	if opt.At, err = parseWhen(opt.scheduled, a.env.now()); err != nil {
		return err
	}
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	if a.env.patronictl {
		fmt.Fprintln(a.env.stdout, "Current cluster topology")
	}
	if err := a.show(a.env.stderr, cluster.ViewOf(c, s.settings.namespace)); err != nil {
		return err
	}
	ask := newAsker(a.env, opt.force)
	if err := a.completeMove(c, &opt, ask); err != nil {
		return err
	}
	checks := s.preflight(ctx, c, opt.Move)
	a.env.say("")
	if err := printChecks(a.env, checks); err != nil {
		return err
	}
	if a.env.patronictl && opt.Failover && c.Config.SyncMode != "" && c.Sync.Leader != "" && !c.InSync(opt.Candidate) {
		// Whoever is used to patronictl answers twice.
		if err := ask.confirm("Are you sure you want to failover to the asynchronous node " + opt.Candidate + "?"); err != nil {
			return err
		}
	}
	if err := ask.confirm(ask.words(moveQuestion(c, opt), "%s", oldMoveQuestion(c, opt))); err != nil {
		return err
	}
	if opt.Failover { // a switchover names its leader, and the agents compare it
		now, err := s.load(ctx)
		if err != nil {
			return err
		}
		if err := sameLeader(now.Leader.Name, c, opt); err != nil {
			return err
		}
	}
	return a.move(ctx, s, c, opt)
}

// sameLeader refuses when another member leads than the one that was shown. For a failover nobody may lead by now.
func sameLeader(now string, shown *cluster.State, opt moveOptions) error {
	if now == shown.Leader.Name || now == "" && opt.Failover {
		return nil
	}
	return withHint(errors.New("the leader changed meanwhile; nothing was done"), "look again: pghactl list %s", shown.Scope)
}

// completeMove fills in what was not given on the command line, by asking where somebody is there.
func (a *app) completeMove(c *cluster.State, opt *moveOptions, ask *asker) (err error) {
	if !opt.Failover {
		if err := a.completeLeader(c, opt, ask); err != nil {
			return err
		}
	}
	candidates := c.Candidates()
	if len(candidates) == 0 {
		return withHint(fmt.Errorf("no candidates found to %s to", opt.Word()), "see: pghactl list %s -e", c.Scope)
	}
	if opt.Candidate == "" && ask.canAsk() {
		question := "Candidate (" + cluster.JoinNames(candidates) + ")"
		if !opt.Failover {
			question += ", empty for the best one"
		}
		if opt.Candidate, err = ask.line(ask.words(question, "Candidate ['%s'] []", strings.ReplaceAll(cluster.JoinNames(candidates), ", ", "', '")), ""); err != nil {
			return err
		}
	}
	if opt.Failover && opt.Candidate == "" {
		return withHint(usagef("a failover needs a candidate"), "name it: --candidate %s", candidates[0].Name)
	}
	if !opt.Failover && opt.scheduled == "" && ask.canAsk() {
		answer, err := ask.line(ask.words("When (such as 2031-05-04T03:00Z or +30m)", "When should the switchover take place (e.g. %s ) ", a.inAnHour()), "now")
		if err != nil {
			return err
		}
		opt.At, err = parseWhen(answer, a.env.now())
		return err
	}
	return nil
}

// completeLeader settles whom a switchover takes the leader key from.
func (a *app) completeLeader(c *cluster.State, opt *moveOptions, ask *asker) (err error) {
	if opt.Leader == "" && a.env.patronictl && ask.canAsk() {
		role := "Primary"
		if c.Config.StandbyCluster {
			role = "Standby Leader"
		}
		if opt.Leader, err = ask.line(role, c.Leader.Name); err != nil {
			return err
		}
	}
	if !c.Leader.Present {
		return withHint(errors.New("this cluster has no leader"),
			"see what the members wait for: pghactl why %s; or name one: pghactl failover %s --candidate MEMBER", c.Scope, c.Scope)
	}
	opt.Leader = cmp.Or(opt.Leader, c.Leader.Name)
	return nil
}

func moveQuestion(c *cluster.State, opt moveOptions) string {
	to := cmp.Or(opt.Candidate, "the best standby")
	switch {
	case opt.Failover && c.Leader.Present:
		return fmt.Sprintf("Fail over cluster %s to %s, demoting the leader %s?", c.Scope, to, c.Leader.Name)
	case opt.Failover:
		return fmt.Sprintf("Fail over cluster %s to %s?", c.Scope, to)
	case opt.At.IsZero():
		return fmt.Sprintf("Switch cluster %s over from %s to %s now?", c.Scope, opt.Leader, to)
	default:
		return fmt.Sprintf("Schedule a switchover of cluster %s from %s to %s at %s?", c.Scope, opt.Leader, to, opt.At.Format(time.RFC3339))
	}
}

// moveView is the result of a switchover or failover (documented output).
type moveView struct {
	Cluster   string        `json:"cluster"`
	Action    string        `json:"action"`
	From      string        `json:"from,omitempty"`
	Requested string        `json:"requested_candidate,omitempty"`
	Leader    string        `json:"leader,omitempty"`
	Scheduled *time.Time    `json:"scheduled_at,omitempty"`
	Message   string        `json:"message"`
	Seconds   float64       `json:"seconds"`
	LagBefore *uint64       `json:"candidate_lag_bytes_before,omitempty"`
	After     *cluster.View `json:"after,omitempty"`
}

func (a *app) move(ctx context.Context, s *session, c *cluster.State, opt moveOptions) error {
	view := moveView{Cluster: c.Scope, Action: opt.Word(), From: c.Leader.Name, Requested: opt.Candidate}
	if m, ok := c.Find(opt.Candidate); ok {
		if lag, known := c.Lag(m.Received()); known {
			view.LagBefore = &lag
		}
	}
	if !opt.At.IsZero() {
		view.Scheduled = &opt.At
	}
	start := a.env.now()
	rep, err := s.sendMove(ctx, c, opt)
	elapsed := a.env.now().Sub(start)
	view.Seconds = elapsed.Seconds()
	if notReached(err) {
		a.env.say("the agent cannot be asked (%s)", err)
		a.env.say("writing the request to the consensus store instead")
		return a.moveByStore(ctx, s, c, opt)
	}
	if err != nil {
		return withHint(fmt.Errorf("%s: the outcome is not known: %w", opt.Word(), err), "it may still be in progress: pghactl list %s", c.Scope)
	}
	if rep.Code != http.StatusOK && rep.Code != http.StatusAccepted {
		if a.env.patronictl {
			word := strings.ToUpper(opt.Word()[:1]) + opt.Word()[1:]
			result := "failed"
			if strings.Contains(rep.Text, "status unknown") {
				result = "result unknown"
			}
			_, err := fmt.Fprintf(a.env.stdout, "%s %s, details: %d, %s\n", word, result, rep.Code, rep.Text)
			return err
		}
		if strings.Contains(rep.Text, "status unknown") {
			return withHint(fmt.Errorf("%s: %s", opt.Word(), rep.Text), "it may still be in progress: pghactl list %s", c.Scope)
		}
		return withHint(fmt.Errorf("%s refused: status %d: %s%s", opt.Word(), rep.Code, rep.Text, authHint(rep.Code)), "see: pghactl why %s", c.Scope)
	}
	view.Message = rep.Text
	after, err := s.load(ctx)
	if err != nil {
		return fmt.Errorf("%s; but then: %w", view.Message, err)
	}
	view.After = cluster.ViewOf(after, s.settings.namespace)
	view.After.Problems = append(view.After.Problems, cluster.Problems(after)...)
	view.Leader = view.After.Leader
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, view)
	}
	if a.env.patronictl { // scripts look for it there
		fmt.Fprintf(a.env.stdout, "%s %s\n", a.moveTime(), view.Message)
	} else {
		a.env.say("%s", a.moveSummary(view, elapsed))
	}
	return a.show(a.env.stdout, view.After)
}

func (a *app) moveTime() string { return a.env.now().UTC().Format("2006-01-02 15:04:05.00000") }

func (a *app) moveSummary(v moveView, elapsed time.Duration) string {
	text := a.moveTime() + "  " + v.Message
	if v.Scheduled == nil {
		text += fmt.Sprintf(" (in %s)", roundDuration(elapsed))
		if v.Action == "failover" && v.LagBefore != nil {
			text += fmt.Sprintf("; at most %s (%d bytes) of the old leader's WAL, as last published, was not there", humanize.IBytes(*v.LagBefore), *v.LagBefore)
		}
	}
	return text
}

// sendMove asks the leader, or the candidate where there is no leader. It shows that time passes,
// because a clean shutdown of a busy server takes a while.
func (s *session) sendMove(ctx context.Context, c *cluster.State, opt moveOptions) (client.Answer, error) {
	target, ok := c.LeadingMember()
	if !ok {
		target, _ = c.Find(opt.Candidate)
	}
	body := map[string]any{}
	if !opt.Failover {
		body["leader"] = opt.Leader
	}
	if opt.Candidate != "" {
		body["candidate"] = opt.Candidate
	}
	if !opt.At.IsZero() {
		body["scheduled_at"] = opt.At.Format(time.RFC3339)
	}
	stop := s.showElapsed(ctx, opt.Word())
	defer stop()
	rep, err := s.askFor(ctx, target, http.MethodPost, "/"+opt.Word(), body, moveLimit)
	if err == nil && rep.Code == http.StatusNotImplemented && !opt.Failover {
		return s.askFor(ctx, target, http.MethodPost, "/failover", body, moveLimit)
	}
	return rep, err
}

// showElapsed draws a line with the seconds gone, on a terminal only, until the function that it
// returns is called.
func (s *session) showElapsed(ctx context.Context, what string) func() {
	if !s.env.stderrTTY {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	start := s.env.now()
	line := newProgressLine(s.env)
	go func() {
		defer close(done)
		for {
			line.update(fmt.Sprintf("%s: %s", what, roundDuration(s.env.now().Sub(start))), 0, 0, 0)
			if s.env.pause(ctx, 200*time.Millisecond) != nil {
				line.end()
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// moveByStore leaves the request where the agents find it (row L-27). It does not wait: whoever
// cannot be asked cannot be watched either.
func (a *app) moveByStore(ctx context.Context, s *session, shown *cluster.State, opt moveOptions) error {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	snap, err := s.store.Load(ctx)
	if err != nil {
		return fmt.Errorf("read the present request: %w", err)
	}
	now := cluster.Decode(snap, s.settings.scope)
	if err := sameLeader(now.Leader.Name, shown, opt); err != nil {
		return err
	}
	kv, _ := snap.Get(dcs.KeyFailover)
	request := election.FailoverRequest{Leader: opt.Leader, Candidate: opt.Candidate, ScheduledAt: opt.At}
	if opt.Failover {
		request.Leader = ""
	}
	res, err := s.store.Apply(ctx, dcs.ReplaceFailover(kv.ModRevision, request))
	if err != nil {
		return fmt.Errorf("write the request: %w", err)
	}
	if !res.Done {
		return withHint(fmt.Errorf("somebody else made a request at the same time"), "look again: pghactl list %s", s.settings.scope)
	}
	message := fmt.Sprintf("the request for a %s is written; the agents carry it out when they see it", opt.Word())
	view := moveView{Cluster: s.settings.scope, Action: opt.Word(), From: opt.Leader, Requested: opt.Candidate, Message: message}
	return a.result(view, "%s", message)
}
