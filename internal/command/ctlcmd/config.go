package ctlcmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/doctor"
)

type showConfigOptions struct{ sizes bool }

func newShowConfigCmd(a *app) *cobra.Command {
	var opt showConfigOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "show-config [CLUSTER]",
		Short: "Show the dynamic configuration",
		Long: `Show the dynamic configuration as it is stored. Settings that are not listed have their default
values. The output is YAML with sorted keys, unless you use -o json.

With --sizes, show the memory and WAL parameters in effect on each member instead. With pgha.tune,
their defaults depend on the member's host.`,
		Example: `  pghactl show-config
  pghactl show-config -o json | jq .ttl
  pghactl show-config --sizes`,
	})
	cmd.Flags().BoolVar(&opt.sizes, "sizes", false, "show each member's memory and WAL parameters")
	return cmd
}

func (opt *showConfigOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if opt.sizes {
		return showSizes(ctx, s, c)
	}
	if !c.Config.Exists {
		s.env.infof("cluster %s has no dynamic configuration", c.Scope)
		return nil
	}
	doc, err := admin.ParseConfig(c.Config.Raw)
	if err != nil {
		return err
	}
	if s.output == formatJSON {
		return encode(s.env.stdout, formatJSON, doc)
	}
	return encode(s.env.stdout, formatYAML, doc)
}

// configYAML formats a configuration with sorted keys and one setting per line, which gives readable diffs.
func configYAML(doc map[string]any) ([]byte, error) {
	if len(doc) == 0 {
		return nil, nil
	}
	text, err := encodeJSON(doc, "  ")
	if err != nil {
		return nil, err
	}
	return jsonToYAML(text)
}

// showSizes implements show-config --sizes.
func showSizes(ctx context.Context, s *session, c *cluster.State) error {
	members := doctor.Sizes(ctx, s.Client, c)
	if s.structured() {
		return s.print(members, nil)
	}
	names := map[string]string{}
	t := table{cols: []column{{title: "Parameter"}}, rows: [][]string{{"(memory)"}}}
	for _, m := range members {
		if m.Error != "" {
			s.env.infof("warning: could not read the parameters of %s: %s", m.Member, m.Error)
		}
		memory := ""
		if m.MemoryBytes > 0 {
			memory = humanize.IBytes(uint64(m.MemoryBytes))
		}
		t.cols, t.rows[0] = append(t.cols, column{title: m.Member, right: true}), append(t.rows[0], memory)
		maps.Copy(names, m.Parameters)
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		row := []string{name}
		for _, m := range members {
			row = append(row, m.Parameters[name])
		}
		t.rows = append(t.rows, row)
	}
	t.render(s.env.stdout)
	return nil
}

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

// editFromFlags returns the configuration of c with the command-line changes applied in the order of row L-31.
func (a *app) editFromFlags(c *cluster.State, opt *editOptions) (doc map[string]any, err error) {
	if opt.replace != "" {
		doc, err = a.readConfigObject(opt.replace, true)
	} else {
		doc, err = admin.ParseConfig(c.Config.Raw)
	}
	if err != nil {
		return nil, err
	}
	if opt.apply != "" {
		patch, err := a.readConfigObject(opt.apply, false)
		if err != nil {
			return nil, err
		}
		config.MergePatch(doc, patch)
	}
	for _, assignment := range opt.set {
		if err := applySet(doc, assignment, ""); err != nil {
			return nil, err
		}
	}
	for _, assignment := range opt.pg {
		if err := applySet(doc, assignment, parametersPath); err != nil {
			return nil, err
		}
	}
	return doc, nil
}

func (a *app) readConfigObject(path string, replaces bool) (map[string]any, error) {
	text, err := a.readSource(path)
	if err != nil {
		return nil, err
	}
	if replaces && len(bytes.TrimSpace(text)) == 0 { // the previous command of a pipeline has probably failed
		return nil, errhint.With(fmt.Errorf("--replace %s: the input is empty", path), "to remove all settings, use {}")
	}
	doc, err := parseConfigObject(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return doc, nil
}

// readSource returns the content of a file, or of standard input if path is "-".
func (a *app) readSource(path string) ([]byte, error) {
	if path == "-" {
		text, err := textfile.Read(a.env.stdin)
		if err != nil {
			return nil, fmt.Errorf("could not read standard input: %w", err)
		}
		return text, nil
	}
	text, err := textfile.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("could not read the input file: %w", err)
	}
	return text, nil
}

const parametersPath = "postgresql.parameters."

// applySet applies one NAME=VALUE assignment, with prefix prepended to the name.
func applySet(doc map[string]any, assignment, prefix string) error {
	name, text, ok := strings.Cut(assignment, "=")
	name = strings.TrimSpace(name)
	if !ok || name == "" {
		return errhint.With(usagef("invalid assignment %q", assignment),
			"use NAME=VALUE, or NAME=null to delete a setting")
	}
	path := settingPath(prefix + name)
	if slices.Contains(path, "") {
		return errhint.With(usagef("invalid setting name %q", name),
			"use a name such as ttl or postgresql.parameters.work_mem")
	}
	value, err := parseAssignedValue(text, path)
	if err != nil {
		quoted, _ := encodeJSON(text, "") // a JSON string is a quoted string in YAML
		return errhint.With(usagef("invalid value for %s: %w", name, err),
			"values are YAML; to store this one as text, use %s",
			safetext.ShellQuote(name+"="+strings.TrimSpace(string(quoted))))
	}
	if strings.HasPrefix(prefix+name, "pgha.backup.") {
		config.ExpandBackup(doc)
	}
	setPath(doc, path, value)
	return nil
}

// setPath sets the value at path. A nil value deletes the setting, and any sections that become empty.
func setPath(doc map[string]any, path []string, value any) {
	step := path[0]
	next, exists := doc[step].(map[string]any)
	switch {
	case len(path) > 1 && (exists || value != nil):
		if !exists {
			next = map[string]any{}
		}
		doc[step] = next
		setPath(next, path[1:], value)
		if len(next) == 0 {
			delete(doc, step)
		}
	case len(path) > 1: // nothing to delete
	case value == nil:
		delete(doc, step)
	default:
		doc[step] = value
	}
}

// settingPath splits a name at its dots, except within the name of a PostgreSQL parameter.
func settingPath(name string) []string {
	if rest, ok := strings.CutPrefix(name, parametersPath); ok {
		return []string{"postgresql", "parameters", rest}
	}
	return strings.Split(name, ".")
}

// editInEditor opens the configuration in an editor, repeatedly, until it is valid or the user cancels.
func (a *app) editInEditor(ctx context.Context, check configCheck, before map[string]any) (map[string]any, error) {
	if !a.env.stdinTTY {
		return nil, errhint.With(usagef("cannot open an editor: standard input is not a terminal"),
			"use -s NAME=VALUE, --apply FILE or --replace FILE")
	}
	text, err := configYAML(before)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "pghactl-")
	if err != nil {
		return nil, fmt.Errorf("could not create a temporary directory: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover temporary directory is harmless
	path := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		return nil, fmt.Errorf("could not write a temporary file: %w", err)
	}
	for {
		if err := a.env.edit(ctx, path); err != nil {
			return nil, err
		}
		edited, err := textfile.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("could not read the edited file: %w", err)
		}
		after, err := parseConfigObject(edited)
		if err == nil {
			_, err = check(after)
		}
		if err == nil {
			return after, nil
		}
		a.env.ui.printError(a.env.stderr, err)
		if a.confirm("Edit it again?") != nil {
			return nil, errAborted
		}
	}
}
