package ctlcmd

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
)

// addForceFlag adds --force and its alias --yes.
func addForceFlag(cmd *cobra.Command, force *bool) {
	cmd.Flags().BoolVar(force, "force", false, "do not prompt for confirmation")
	cmd.Flags().BoolVarP(force, "yes", "y", false, "same as --force")
}

// addWaitFlags adds --wait and --wait-timeout.
func addWaitFlags(cmd *cobra.Command, wait *bool, timeout *time.Duration, condition string, fallback time.Duration) {
	cmd.Flags().BoolVar(wait, "wait", false, "wait until "+condition)
	cmd.Flags().DurationVar(timeout, "wait-timeout", fallback, "maximum time to wait")
}

// addRoleFlag adds --role for commands that act on all members by default.
func addRoleFlag(cmd *cobra.Command, role *string) {
	cmd.Flags().StringVarP(role, "role", "r", "any", "only members with this role")
	completeWith(cmd, "role", admin.Roles()...)
}

// addTargetFlags adds --role and --member for commands that connect to one member.
func (a *app) addTargetFlags(cmd *cobra.Command, role, member *string) {
	cmd.Flags().StringVarP(role, "role", "r", "", strings.Join(admin.Roles(), ", "))
	cmd.Flags().StringVarP(member, "member", "m", "", "name of the member")
	completeWith(cmd, "role", admin.Roles()...)
	a.completeMembers(cmd, "member")
}

func addFormatFlag(cmd *cobra.Command, format *string) {
	cmd.Flags().StringVarP(format, "format", "f", "", "patronictl output format: pretty, tsv, json or yaml")
	completeWith(cmd, "format", formatPretty, formatTSV, formatJSON, formatYAML)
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
