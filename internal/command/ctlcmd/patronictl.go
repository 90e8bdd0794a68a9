package ctlcmd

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
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/restapi"
)

// When it is invoked through a link named patronictl, the program imitates that tool for existing scripts. It uses the
// same tables, prompts and error format, reads responses from a pipe, and exits with 0 when an agent refuses a request.

func invokedAsPatronictl(program string) bool { return filepath.Base(program) == "patronictl" }

// patronictlError formats an error as patronictl does: "Error: " followed by a capitalized sentence.
func patronictlError(err error, hint string) string {
	var text strings.Builder
	text.WriteString("Error: " + capitalize(err.Error()) + "\n")
	for line := range strings.SplitSeq(strings.ReplaceAll(hint, "pghactl ", "patronictl "), "\n") {
		if line != "" {
			text.WriteString("Hint: " + line + "\n")
		}
	}
	return text.String()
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
	return fmt.Sprintf("%s %s, details: %d, %s", capitalize(move.Kind()), result, resp.Status, resp.Text)
}

// patronictlMembersPrompt returns patronictl's confirmation prompt for an action on members.
func patronictlMembersPrompt(action string, members []cluster.Member) string {
	return "Are you sure you want to " + action + " members " + cluster.JoinNames(members) + "?"
}

// inAnHour returns the example time in patronictl's scheduling prompts.
func (a *app) inAnHour() string { return a.env.now().Add(time.Hour).Format("2006-01-02T15:04") }

// patronictlSwitchoverPrompt returns patronictl's confirmation prompt for a switchover or failover.
func patronictlSwitchoverPrompt(c *cluster.State, opt switchoverOptions) string {
	action := opt.Kind() + " cluster " + c.Scope
	if !opt.At.IsZero() {
		action = "schedule switchover of cluster " + c.Scope + " at " + opt.At.Format("2006-01-02T15:04:05-07:00")
	}
	if c.Leader.Present {
		action += ", demoting current leader " + c.Leader.Name
	}
	return "Are you sure you want to " + action + "?"
}

// printTopology prints the members before or after an operation. In patronictl mode it always uses standard output.
func (a *app) printTopology(w io.Writer, v *cluster.View) error {
	if a.env.patronictl {
		return printCompat(a.env.stdout, []*cluster.View{v}, listOptions{format: formatPretty})
	}
	printCluster(w, v, listOptions{})
	return nil
}

// rejectGroup rejects --group, because pgha does not read the per-group keys of a Citus cluster.
func (a *app) rejectGroup() error {
	if a.global.group == "" {
		return nil
	}
	return errhint.With(usagef("--group: pgha does not support Citus clusters"),
		"omit --group, or use Patroni's tools for a Citus cluster")
}

// renameShorthands expands -c and -d after "query" to --command and --dbname. Before it, they are the global flags.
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
				i++ // skip the value
				break
			} else if ok {
				out[i] = long + "=" + strings.TrimPrefix(rest, "=")
				break
			}
		}
	}
	return out
}
