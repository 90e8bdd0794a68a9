package main

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/restapi"
)

// Called by the name patronictl, through a link, this program keeps that tool's habits, for scripts that were written for it:
// its tables, its questions, its wording of errors, an exit status of 0 where an agent refuses, and answers that are read from a pipe.

func calledPatronictl(program string) bool { return filepath.Base(program) == "patronictl" }

// patronictlError puts an error as patronictl does: a sentence behind "Error: ".
func patronictlError(err error, hint string) string {
	text := "Error: " + capitalize(err.Error()) + "\n"
	for line := range strings.SplitSeq(strings.ReplaceAll(hint, "pghactl ", "patronictl "), "\n") {
		if line != "" {
			text += "Hint: " + line + "\n"
		}
	}
	return text
}

func capitalize(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	return string(unicode.ToUpper(first)) + text[size:]
}

// patronictlResult returns patronictl's line for a result, or "" if it is the same as pghactl's.
func patronictlResult(r admin.MemberResult) string {
	if resp, ok := errors.AsType[*admin.ResponseError](r.Err); ok && resp.Text != "" {
		return fmt.Sprintf("Failed: %s for member %s, status code=%d, (%s)", r.Action, r.Member, r.Status, resp.Text)
	}
	switch {
	case !r.OK:
		return ""
	case r.Action == admin.ActionFlushRestart && r.Outcome == restapi.OutcomeDone:
		return "Success: flush scheduled restart for member " + r.Member
	case r.Action == admin.ActionFlushRestart, r.Action == admin.ActionReload, r.Action == admin.ActionWaitReinit,
		r.Action == admin.ActionFlushSwitchover && r.Member == "" && r.Outcome == restapi.OutcomeNotNeeded:
		return capitalize(r.Message)
	default:
		return ""
	}
}

// patronictlSwitchoverFailure returns patronictl's line for an unsuccessful switchover or failover.
func patronictlSwitchoverFailure(move cluster.Move, resp *admin.ResponseError) string {
	result := "failed"
	if resp.Outcome == restapi.OutcomeUnknown {
		result = "result unknown"
	}
	return fmt.Sprintf("%s %s, details: %d, %s", capitalize(move.Word()), result, resp.Status, resp.Text)
}

// patronictlMembersPrompt is patronictl's question before something is done to members.
func patronictlMembersPrompt(action string, members []cluster.Member) string {
	return "Are you sure you want to " + action + " members " + cluster.JoinNames(members) + "?"
}

// inAnHour is the example in its questions for a time.
func (a *app) inAnHour() string { return a.env.now().Add(time.Hour).Format("2006-01-02T15:04") }

// patronictlSwitchoverPrompt is its question before a switchover or a failover.
func patronictlSwitchoverPrompt(c *cluster.State, opt switchoverOptions) string {
	what := opt.Word() + " cluster " + c.Scope
	if !opt.At.IsZero() {
		what = "schedule switchover of cluster " + c.Scope + " at " + opt.At.Format("2006-01-02T15:04:05-07:00")
	}
	if c.Leader.Present {
		what += ", demoting current leader " + c.Leader.Name
	}
	return "Are you sure you want to " + what + "?"
}

// show prints a cluster before something is done to it, and afterwards.
func (a *app) printTopology(w io.Writer, v *cluster.View) error {
	if a.env.patronictl {
		return printCompat(a.env.stdout, []*cluster.View{v}, listOptions{format: formatPretty})
	}
	printCluster(w, v, listOptions{})
	return nil
}

// refuseGroup: a cluster of Citus has keys of its own for each group, which pgha does not read.
func (a *app) refuseGroup() error {
	if a.global.group == "" {
		return nil
	}
	return admin.WithHint(usagef("--group: pgha runs no Citus clusters, and has no groups"), "leave --group out; a Citus cluster stays with Patroni and its own patronictl")
}

// renameShorthands: -c and -d mean something else behind the word query than before it.
func renameShorthands(root *cobra.Command, args []string) []string {
	cmd, _, err := root.Find(args)
	if err != nil || cmd.Name() != "query" {
		return args
	}
	out := slices.Clone(args)
	for i := slices.Index(args, "query") + 1; i < len(out) && out[i] != "--"; i++ {
		for short, long := range map[string]string{"-c": "--command", "-d": "--dbname"} {
			if rest, ok := strings.CutPrefix(out[i], short); ok && rest == "" {
				out[i] = long
				i++ // its value
				break
			} else if ok {
				out[i] = long + "=" + strings.TrimPrefix(rest, "=")
				break
			}
		}
	}
	return out
}
