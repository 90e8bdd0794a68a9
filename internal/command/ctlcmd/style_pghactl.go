package ctlcmd

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

// pghactlUI is pgha's own ui. Prompts and explanations go to standard error, and results to standard output.
type pghactlUI struct{}

func (pghactlUI) policy() policy {
	return policy{
		color:                  true,
		awaitEffect:            true,
		strictConfig:           true,
		confirmFlushSwitchover: true,
		explainMissingCluster:  true,
	}
}

func (pghactlUI) wording(text, _ string) string { return text }

func (pghactlUI) printError(w io.Writer, err error) {
	fmt.Fprintf(w, "pghactl: error: %s\n", err)
	for _, line := range errhint.Lines(err) {
		fmt.Fprintf(w, "pghactl: hint: %s\n", line)
	}
}

func (pghactlUI) printTopology(e *env, v *cluster.View) {
	printCluster(e.stderr, v, listOptions{})
}

func (pghactlUI) printBeforeAction(*env, *cluster.State) {}

func (pghactlUI) resultLine(r admin.MemberResult) string {
	if r.OK {
		return "Success: " + r.Message
	}
	return "Failed: " + r.Message
}

func (u pghactlUI) printBeforeSwitchover(e *env, v *cluster.View) {
	u.printTopology(e, v)
}

func (pghactlUI) switchoverFailed(_ *env, _ cluster.Move, err error) error { return err }

func (pghactlUI) printSwitchover(e *env, r admin.SwitchoverResult) error {
	if r.Scheduled != nil {
		e.infof("%s", r.Message)
	} else {
		e.infof("%s (in %s)", r.Message, roundSeconds(r.Seconds))
	}
	switch {
	case r.Action != "failover" || r.LagBefore == nil:
	case *r.LagBefore == 0:
		e.infof("%s had all the WAL that the old leader last reported; whether later commits are lost is unknown "+
			"until it has rejoined (pghactl history)", r.Requested)
	default:
		e.infof("%s was %s (%d bytes) behind the old leader's last reported position; that WAL may be lost",
			r.Requested, humanize.IBytes(*r.LagBefore), *r.LagBefore)
	}
	if len(r.MoreWAL) > 0 {
		e.infof("members that had more WAL than %s: %s; that WAL may be lost", r.Requested, strings.Join(r.MoreWAL, ", "))
	}
	printCluster(e.colored(e.stdout), r.After, listOptions{})
	if len(r.Rejoining) > 0 {
		e.infof("not streaming from %s yet: %s; to follow the progress, run: pghactl list %s --watch 1",
			r.Leader, strings.Join(r.Rejoining, ", "), r.Cluster)
	}
	return nil
}

func (pghactlUI) printReinitStarted(a *app, scope string, r admin.MemberResult, wait bool) {
	if wait { // success is reported when it has finished
		a.env.infof("reinitialization of member %s started", r.Member)
	} else if !a.structured() {
		fmt.Fprintln(a.env.stdout, "Started: "+r.Message)
		a.env.infof("to wait for the result, run: pghactl reinit %s %s --wait-only", scope, r.Member)
	}
}

func (pghactlUI) printReinitWait(*env, string) {}

func (pghactlUI) agentVersion(m admin.MemberVersion) string {
	if m.Pgha == "" {
		return "Patroni " + m.Patroni
	}
	return fmt.Sprintf("pgha %s (compatible with Patroni %s)", m.Pgha, m.Patroni)
}

func (pghactlUI) confirmSwitchover(a *app, c *cluster.State, move cluster.Move) error {
	return a.confirm(switchoverPrompt(c, move))
}

func switchoverPrompt(c *cluster.State, move cluster.Move) string {
	to := cmp.Or(move.Candidate, "the best standby")
	switch {
	case move.Failover && c.Leader.Present:
		return fmt.Sprintf("Fail over cluster %s to %s, demoting the leader %s?", c.Scope, to, c.Leader.Name)
	case move.Failover:
		return fmt.Sprintf("Fail over cluster %s to %s?", c.Scope, to)
	case move.At.IsZero():
		return fmt.Sprintf("Switch cluster %s over from %s to %s now?", c.Scope, move.Leader, to)
	default:
		return fmt.Sprintf("Schedule a switchover of cluster %s from %s to %s at %s?",
			c.Scope, move.Leader, to, move.At.Format(time.RFC3339))
	}
}
