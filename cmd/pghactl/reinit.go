package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/election"
)

type reinitOptions struct {
	force      bool
	cancel     bool
	fromLeader bool
	waitOnly   bool
	wait       waitOptions
}

func newReinitCmd(a *app) *cobra.Command {
	var opt reinitOptions
	cmd := &cobra.Command{
		Use:   "reinit [CLUSTER] MEMBER…",
		Short: "Rebuild standbys from another member's data",
		Long: `Throw a standby's data away and copy it anew from another member. The leader is never rebuilt.

The agent moves the old data aside first. Where there is no space for both, it removes the old data, whatever
that holds. Nothing happens while there is no leader to copy from, or while no copy could be made: login,
slot, options and space are tried before the server is stopped. With --wait the progress is shown until the
member runs again; --wait-only just shows it.`,
		Example: `  pghactl reinit demo c --wait
  pghactl reinit demo c --force --from-leader
  pghactl reinit demo c --wait-only`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runReinit(cmd.Context(), args, opt)
		},
		ValidArgsFunction: a.memberArgs,
	}
	addForce(cmd, &opt.force)
	cmd.Flags().BoolVar(&opt.cancel, "cancel-running", false, "if other work runs on the member, cancel it")
	cmd.Flags().BoolVar(&opt.fromLeader, "from-leader", false, "copy from the leader, not from another standby")
	cmd.Flags().BoolVar(&opt.waitOnly, "wait-only", false, "start nothing, show the progress of what runs")
	opt.wait.add(cmd, "the members are rebuilt and run", 24*time.Hour)
	return cmd
}

func (a *app) runReinit(ctx context.Context, args []string, opt reinitOptions) error {
	s, c, names, err := a.connectMembers(ctx, args)
	if err != nil {
		return err
	}
	defer s.close()
	ask := newAsker(a.env, opt.force)
	members, err := a.reinitMembers(c, names, ask)
	if err != nil {
		return err
	}
	if opt.waitOnly {
		res := &results{app: a}
		for _, m := range members {
			res.add(a.waitReinit(ctx, s, m, "", opt.wait.timeout))
		}
		return res.finish("reinitialize")
	}
	if !c.Leader.Present {
		return withHint(fmt.Errorf("cluster %s has no leader to copy from", c.Scope), "see what the members wait for: pghactl why %s", c.Scope)
	}
	for _, m := range members {
		a.env.say("cluster %s: member %s (%s, %s): its data is replaced by a copy%s", c.Scope, m.Name, titleRole(c.DisplayRole(m)), c.DisplayState(m), reinitWarning(c, m))
	}
	if err := ask.confirm(ask.words("Go ahead?", "%s", sureTo("reinitialize", members))); err != nil {
		return err
	}
	res := &results{app: a}
	var started []cluster.Member
	before := map[string]string{}
	for _, m := range members {
		if opt.wait.wait {
			if st, err := s.statusOf(ctx, m); err == nil { // else its agent cannot be asked for anything
				before[m.Name] = st.Pgha.DataIncarnation
			}
		}
		row := a.startReinit(ctx, s, m, ask, opt)
		res.add(row)
		if row.OK {
			started = append(started, m)
		}
	}
	if opt.wait.wait {
		for _, m := range started {
			res.add(a.waitReinit(ctx, s, m, before[m.Name], opt.wait.timeout))
		}
	}
	return res.finish("reinitialize")
}

// reinitWarning says what is lost besides time.
func reinitWarning(c *cluster.State, m cluster.Member) string {
	if c.Config.SyncMode != "" && c.InSync(m.Name) {
		return "; it is a synchronous standby, so commits wait until another one takes its place"
	}
	return ""
}

func (a *app) reinitMembers(c *cluster.State, names []string, ask *asker) ([]cluster.Member, error) {
	if len(names) == 0 {
		if !ask.canAsk() {
			return nil, withHint(usagef("which member?"), "name the members to rebuild: pghactl reinit %s MEMBER…", c.Scope)
		}
		standbys := cluster.JoinNames(slices.DeleteFunc(slices.Clone(c.Members), c.IsLeader))
		answer, err := ask.line(ask.words("Which member do you want to rebuild ("+standbys+")", "Which member do you want to reinitialize [%s]? []", standbys), "")
		if err != nil {
			return nil, err
		}
		names = strings.Fields(answer)
		if len(names) == 0 {
			return nil, errAborted
		}
	}
	members, err := pickMembers(c, names, "")
	if err != nil {
		return nil, err
	}
	for _, m := range members {
		if c.IsLeader(m) {
			return nil, withHint(fmt.Errorf("member %s is the leader: its data is the one that counts", m.Name),
				"move the leader first: pghactl switchover %s --leader %s", c.Scope, m.Name)
		}
	}
	return members, nil
}

func (a *app) startReinit(ctx context.Context, s *session, m cluster.Member, ask *asker, opt reinitOptions) actionResult {
	body := map[string]any{}
	if opt.fromLeader {
		body["from_leader"] = true
	}
	if opt.cancel || opt.force && a.env.patronictl { // whose --force means that, too
		body["force"] = true
	}
	success := "reinitialize for member " + m.Name
	rep, err := s.ask(ctx, m, http.MethodPost, "/reinitialize", body)
	busy := rep.Code == http.StatusServiceUnavailable && strings.HasSuffix(rep.Text, " already in progress")
	if busy && ask.canAsk() && !opt.cancel {
		a.env.say("member %s: %s", m.Name, rep.Text)
		if ask.confirm(ask.words("Cancel it and rebuild the member anyway?", "Do you want to cancel it and reinitialize anyway?")) == nil {
			body["force"] = true
			rep, err = s.ask(ctx, m, http.MethodPost, "/reinitialize", body)
		}
	}
	row := resultOf(m, "reinitialize", rep, err, success, http.StatusOK)
	if busy && !row.OK {
		row.Message += " (add --cancel-running to stop that)"
	}
	return row
}

// waitReinit shows how far a rebuild is and ends when the member runs again, on other data than it had
// before. A member that stays as it is for a while has refused: there was no space for a copy, say. Where
// the data have no name (a Patroni member, or nobody asked before), it must have been seen at work, or
// stay as it is for a while.
func (a *app) waitReinit(ctx context.Context, s *session, m cluster.Member, before string, limit time.Duration) actionResult {
	row := actionResult{Member: m.Name, Action: "wait", old: "Reinitialize is completed on: " + m.Name}
	if a.env.patronictl {
		fmt.Fprintln(a.env.stdout, "Waiting for reinitialize to complete on: "+m.Name)
	}
	line := newProgressLine(a.env)
	defer line.end()
	idle := a.env.now() // since when nothing has been seen at work
	seenWorking := false
	err := s.waitFor(ctx, limit, func(ctx context.Context) (string, bool, error) {
		st, err := s.statusOf(ctx, m)
		if err != nil {
			line.update("member "+m.Name+": its agent does not answer", 0, 0, 0)
			return "", false, err
		}
		state, data := string(st.State), st.Pgha.DataIncarnation
		working := st.State == election.StateCreating || st.Pgha.Job.Kind != ""
		seenWorking = seenWorking || working
		switch {
		case working:
			idle = a.env.now()
			j := st.Pgha.Job
			if j.Kind == "" {
				j.Kind = state
			}
			line.update(cluster.JobLabel(m, j), j.Done, j.Total, j.Rate)
			return state, false, nil
		case st.State == election.StateRunning:
			waited := a.env.now().Sub(idle) > reinitGrace
			if before == "" || data == "" {
				return state, seenWorking || waited, nil
			}
			if waited && data == before {
				return state, true, withHint(errors.New("it runs on the data that it had: no copy was made"), "see: pghactl why %s", m.Name)
			}
			return state, data != before, nil
		case seenWorking && (st.State == election.StateStartFailed || st.State == election.StateCrashed):
			return state, true, withHint(fmt.Errorf("the rebuild ended but PostgreSQL does not run: %s", st.State), "see: pghactl why %s", m.Name)
		default:
			line.update(fmt.Sprintf("member %s: %s", m.Name, st.State), 0, 0, 0)
			return state, false, nil
		}
	})
	line.end()
	switch {
	case err == nil:
		row.OK, row.Message = true, fmt.Sprintf("reinitialize is completed on: %s", m.Name)
	case errors.Is(err, context.Canceled):
		row.Message = fmt.Sprintf("stopped waiting for member %s; the rebuild goes on", m.Name)
	default:
		row.Message = fmt.Sprintf("member %s: %s", m.Name, err)
	}
	return row
}

// reinitGrace is how long a member may take to show that it has begun.
const reinitGrace = 5 * time.Second
