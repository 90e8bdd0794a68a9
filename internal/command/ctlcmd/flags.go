package ctlcmd

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
)

// withForce adds --force and its alias --yes to cmd.
func (a *app) withForce(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&a.force, "force", false, "do not prompt for confirmation")
	cmd.Flags().BoolVarP(&a.force, "yes", "y", false, "same as --force")
	return cmd
}

// addNoWaitFlag adds --no-wait to a command that starts an operation. noun names that, such as "backup".
func (a *app) addNoWaitFlag(cmd *cobra.Command, noun string) {
	cmd.Flags().BoolVar(&a.noWait, "no-wait", false, "return as soon as the "+noun+" has started")
}

// addProgressTimeoutFlag adds --wait-timeout. Its default exceeds the time after which the agents abandon a stalled
// step.
func addProgressTimeoutFlag(cmd *cobra.Command, timeout *time.Duration) {
	cmd.Flags().DurationVar(timeout, "wait-timeout", 2*time.Minute, "maximum time to wait without progress")
}

// choice is the value of a flag that accepts one of several words.
type choice struct {
	value *string
	words []string
}

func (c choice) String() string { return *c.value }
func (choice) Type() string     { return "string" }

func (c choice) Set(word string) error {
	if word == "yml" { // row L-09
		word = formatYAML
	}
	if !slices.Contains(c.words, word) {
		return errors.New("use " + english.WordSeries(c.words, "or"))
	}
	*c.value = word
	return nil
}

// addChoice adds a flag whose words are also its shell completions. The default is the current value.
func addChoice(cmd *cobra.Command, value *string, name, short, usage string, words ...string) {
	cmd.Flags().VarP(choice{value, words}, name, short, usage)
	completeWith(cmd, name, words...)
}

func (a *app) addOutputFlag(root *cobra.Command) {
	words := []string{formatTable, formatJSON, formatYAML}
	a.output = formatTable
	root.PersistentFlags().VarP(choice{&a.output, words}, "output", "o", "output format: table, json or yaml")
	completeWith(root, "output", words...)
}

// addWaitFlags adds --wait and --wait-timeout.
func addWaitFlags(cmd *cobra.Command, wait *bool, timeout *time.Duration, condition string, fallback time.Duration) {
	cmd.Flags().BoolVar(wait, "wait", false, "wait until "+condition)
	cmd.Flags().DurationVar(timeout, "wait-timeout", fallback, "maximum time to wait")
}

// addRoleFlag adds --role for commands that act on all members by default.
func (a *app) addRoleFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&a.role, "role", "r", "any", "only members with this role")
	completeWith(cmd, "role", admin.Roles()...)
}

// addTargetFlags adds --role and --member for commands that connect to one member.
func (a *app) addTargetFlags(cmd *cobra.Command, t *memberTarget) {
	cmd.Flags().StringVarP(&t.role, "role", "r", "", strings.Join(admin.Roles(), ", "))
	cmd.Flags().StringVarP(&t.member, "member", "m", "", "name of the member")
	completeWith(cmd, "role", admin.Roles()...)
	a.completeMembers(cmd, "member")
}

func addFormatFlag(cmd *cobra.Command, format *string) {
	addChoice(cmd, format, "format", "f", "patronictl output format: pretty, tsv, json or yaml",
		formatPretty, formatTSV, formatJSON, formatYAML)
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

// parseSchedule parses the value of --scheduled (row L-16) and returns it in UTC. "" and "now" give the zero time. The
// zone defaults to local time and the date to today. "+30m" is relative to now.
func parseSchedule(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	if text == "" || strings.EqualFold(text, "now") {
		return time.Time{}, nil
	}
	if rest, ok := strings.CutPrefix(text, "+"); ok {
		d, err := time.ParseDuration(rest)
		if err != nil || d <= 0 {
			return time.Time{}, errhint.With(usagef("invalid time %q", text), "use a delay such as +30m or +2h")
		}
		return now.Add(d).UTC().Truncate(time.Second), nil
	}
	if _, err := time.Parse("15:04", text); err == nil {
		text = now.Format(time.DateOnly) + " " + text
	}
	var at time.Time
	for _, layout := range slices.Concat(api.TimeLayouts(), api.TimeLayouts("")) {
		t, err := time.ParseInLocation(layout, text, now.Location())
		if err != nil {
			continue
		}
		// Go parses an unknown zone abbreviation as UTC, which would silently shift the time.
		if zone, offset := t.Zone(); strings.HasSuffix(layout, "MST") && offset == 0 && zone != "UTC" && zone != "GMT" {
			return time.Time{}, errhint.With(usagef("unknown time zone %q", zone),
				"use a numeric offset, such as 2031-05-04T03:00+02:00")
		}
		at = t
		break
	}
	if at.IsZero() {
		return time.Time{}, errhint.With(usagef("invalid time %q", text),
			`use 2031-05-04T03:00Z, 2031-05-04T03:00+02:00, "2031-05-04 03:00" (local time) or +30m`)
	}
	if !at.After(now) {
		return time.Time{}, errhint.With(usagef("the time %s is in the past", at.UTC().Format(time.RFC3339)),
			"the current time is %s", now.UTC().Format(time.RFC3339))
	}
	return at.UTC(), nil
}
