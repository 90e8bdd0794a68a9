package ctlcmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
)

type editOptions struct {
	quiet   bool
	set     []string
	pg      []string
	apply   string
	replace string
	// allowInvalid accepts settings that agents would ignore or adjust.
	allowInvalid bool
}

func (opt *editOptions) interactive() bool {
	return len(opt.set) == 0 && len(opt.pg) == 0 && opt.apply == "" && opt.replace == ""
}

func newEditConfigCmd(a *app) *cobra.Command {
	var opt editOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "edit-config [CLUSTER]",
		Short: "Change the dynamic configuration",
		Long: `Change the dynamic configuration, which is kept in the consensus store and applies to all members.

Without -s, -p, --apply or --replace, the command opens $EDITOR (or editor, or vi). Otherwise it
processes --replace, --apply, -s and -p, in that order. Values are YAML, and null deletes a setting.
Dots in a name select nested sections, except within postgresql.parameters.

The command shows a diff and prompts for confirmation. It writes nothing if the change adds an
unknown key or an invalid value, or if another client has changed the configuration in the meantime.
A member's PostgreSQL validates changed parameters. To write a setting that the agents would ignore
or adjust, such as a key for another program, use --allow-invalid.

After a change in the section "postgresql", the command waits up to 5 seconds for the members to
apply it, and reports those that need a restart.`,
		Example: `  pghactl edit-config
  pghactl edit-config -s ttl=15 -s synchronous_mode=true --force
  pghactl edit-config -p max_connections=200
  pghactl edit-config --apply patch.yml
  pghactl edit-config --replace - --force < config.yml`,
		PreRunE: func(*cobra.Command, []string) error { return opt.checkStandardInput(a.force) },
	})
	f := cmd.Flags()
	f.BoolVarP(&opt.quiet, "quiet", "q", false, "do not show the diff")
	f.StringArrayVarP(&opt.set, "set", "s", nil, "set NAME=VALUE; may be repeated")
	f.StringArrayVarP(&opt.pg, "pg", "p", nil, "set a PostgreSQL parameter, NAME=VALUE; may be repeated")
	f.StringVar(&opt.apply, "apply", "", "merge a YAML file into the configuration (- for standard input)")
	f.StringVar(&opt.replace, "replace", "", "replace the configuration with a YAML file (- for standard input)")
	f.BoolVar(&opt.allowInvalid, "allow-invalid", false, "write unknown keys and invalid values, with a warning")
	return a.withForce(cmd)
}

// editResult is the documented output of edit-config.
type editResult struct {
	Cluster string         `json:"cluster"`
	Changed bool           `json:"changed"`
	Diff    string         `json:"diff,omitempty"`
	Config  map[string]any `json:"config"`
	admin.PendingRestarts
}

// checkStandardInput returns a usage error if two readers would compete for standard input.
func (opt *editOptions) checkStandardInput(force bool) error {
	if (opt.apply == "-" || opt.replace == "-") && !force {
		err := usagef("cannot prompt for confirmation while reading the configuration from standard input")
		return errhint.With(err, "add --force")
	}
	if opt.apply == "-" && opt.replace == "-" {
		return usagef("--apply and --replace cannot both read standard input")
	}
	return nil
}

func (opt *editOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	before, err := admin.ParseConfig(c.Config.Raw)
	if err != nil && opt.replace == "" {
		return errhint.With(err, "replace the whole configuration: pghactl edit-config %s --replace FILE", c.Scope)
	}
	check := func(doc map[string]any) ([]problem.Problem, error) {
		warnings, err := s.CheckConfig(ctx, c, doc, s.env.ui.policy().strictConfig && !opt.allowInvalid)
		if rejected, ok := errors.AsType[*admin.ConfigError](err); ok && rejected.Overridable {
			err = errhint.With(rejected, "%s\nto write it anyway, add --allow-invalid", errhint.Of(err))
		}
		return warnings, err
	}
	var after map[string]any
	if opt.interactive() {
		after, err = s.editInEditor(ctx, check, before)
	} else {
		after, err = s.editFromFlags(c, opt)
	}
	if err != nil {
		return err
	}
	result := editResult{Cluster: c.Scope, Config: after}
	if result.Diff, err = configDiff(before, after); err != nil {
		return err
	}
	result.Changed = result.Diff != ""
	if !result.Changed {
		return s.result(result, "Not changed")
	}
	if !opt.quiet && !s.structured() {
		fmt.Fprint(s.env.stdout, result.Diff)
	}
	err = s.confirmConfig(c, check, after)
	if errors.Is(err, errAborted) && s.env.ui.policy().declinedEditSucceeds {
		return nil
	}
	if err != nil {
		return err
	}
	if err := s.ReplaceConfig(ctx, c, after); err != nil {
		return err
	}
	if s.env.ui.policy().awaitEffect && !reflect.DeepEqual(before["postgresql"], after["postgresql"]) {
		if result.PendingRestarts, err = s.PendingRestarts(ctx); err != nil {
			s.env.infof("warning: could not determine whether a restart is needed: %s", err)
		}
	}
	if err := s.result(result, "Configuration changed"); err != nil {
		return err
	}
	s.printPendingRestarts(c.Scope, result.PendingRestarts)
	return nil
}

func (a *app) printPendingRestarts(scope string, pending admin.PendingRestarts) {
	for _, name := range slices.Sorted(maps.Keys(pending.Members)) {
		a.env.infof("%s needs a restart%s",
			name, prefixed(" for ", cluster.PendingReasons(pending.Members[name], 0, ", ")))
	}
	if len(pending.Members) > 0 {
		a.env.infof("hint: to apply the change, run: pghactl restart %s --rolling --pending", scope)
	}
	if len(pending.Unconfirmed) > 0 {
		a.env.infof("warning: could not determine whether a restart is needed on %s; check with pghactl list",
			strings.Join(pending.Unconfirmed, ", "))
	}
}

// configCheck validates a new configuration. See admin.Client.CheckConfig.
type configCheck func(doc map[string]any) (warnings []problem.Problem, err error)

// confirmConfig validates a change, and prompts for confirmation.
func (a *app) confirmConfig(c *cluster.State, check configCheck, doc map[string]any) error {
	warnings, err := check(doc)
	for _, w := range warnings {
		paragraph(a.env.stderr, "warning: ", w.String())
	}
	if err != nil {
		return err
	}
	return a.confirm(a.env.ui.wording("Apply these changes to cluster "+c.Scope+"?", "Apply these changes?"))
}

// configDiff returns a unified diff of two configurations in YAML, or "" if they are equal.
func configDiff(before, after map[string]any) (string, error) {
	old, err := configYAML(before)
	if err != nil {
		return "", err
	}
	changed, err := configYAML(after)
	if err != nil {
		return "", err
	}
	text := diff.Diff("before", old, "after", changed)
	if _, rest, ok := bytes.Cut(text, []byte("\n")); ok {
		text = rest // the first line only repeats the names
	}
	return string(text), nil
}
