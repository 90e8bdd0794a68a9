package main

import (
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/cluster"
)

// Called by the name patronictl, through a link, this program keeps that tool's habits, for scripts that were written for it:
// its tables, its questions, its wording of errors, an exit status of 0 where an agent refuses, and answers that are read from a pipe.

func calledPatronictl(program string) bool { return filepath.Base(program) == "patronictl" }

// patronictlWords puts an error as patronictl does: a sentence behind "Error: ".
func patronictlWords(err error, hint string) string {
	text := err.Error()
	first, size := utf8.DecodeRuneInString(text)
	text = "Error: " + string(unicode.ToUpper(first)) + text[size:] + "\n"
	for line := range strings.SplitSeq(strings.ReplaceAll(hint, "pghactl ", "patronictl "), "\n") {
		if line != "" {
			text += "Hint: " + line + "\n"
		}
	}
	return text
}

// sureTo is patronictl's question before something is done to members.
func sureTo(action string, members []cluster.Member) string {
	return "Are you sure you want to " + action + " members " + cluster.JoinNames(members) + "?"
}

// inAnHour is the example in its questions for a time.
func (a *app) inAnHour() string { return a.env.now().Add(time.Hour).Format("2006-01-02T15:04") }

// oldMoveQuestion is its question before a switchover or a failover.
func oldMoveQuestion(c *cluster.State, opt moveOptions) string {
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
func (a *app) show(w io.Writer, v *cluster.View) error {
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
	return withHint(usagef("--group: pgha runs no Citus clusters, and has no groups"), "leave --group out; a Citus cluster stays with Patroni and its own patronictl")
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
