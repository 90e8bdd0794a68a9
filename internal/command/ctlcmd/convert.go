package ctlcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/convert"
)

func newConvertCmd(a *app) *cobra.Command {
	var from string
	var resource bool
	cmd := &cobra.Command{
		Use:   "convert FILE",
		Short: "Translate the description of another deployment into Helm values or a resource",
		Long: `Translate a cluster's description into values for pgha's Helm chart, or with --resource into a
PghaCluster for pgha-operator. FILE is one of:

  pgo             a PostgresCluster of Crunchy Data's operator
  zalando         a postgresql resource of Zalando's operator
  patroni-chart   the values of the Patroni chart
  control-plane   the values of Control Plane's template "PostgreSQL Highly Available"

Use - for standard input. The values go to standard output. Standard error lists what you must do
before installing, what behaves differently, and what has no counterpart. The command connects to
nothing and moves no data.`,
		Example: `  pghactl convert cluster.yaml > values.yaml
  kubectl get postgresql blog-db -o yaml | pghactl convert - > values.yaml
  pghactl convert --resource cluster.yaml | kubectl apply -f -
  helm get values my-release -o yaml | pghactl convert --from patroni-chart - > values.yaml`,
		Args: argsBetween(1, 1, "one file"),
		RunE: func(_ *cobra.Command, args []string) error { return a.runConvert(args[0], from, resource) },
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return []string{"yaml", "yml", "json"}, cobra.ShellCompDirectiveFilterFileExt
		},
	}
	addChoice(cmd, &from, "from", "", "format of FILE, if it cannot be detected", convert.Sources()...)
	cmd.Flags().BoolVar(&resource, "resource", false, "write a PghaCluster resource instead of values")
	return cmd
}

func (a *app) runConvert(file, from string, resource bool) error {
	text, err := a.readSource(file)
	if err != nil {
		return err
	}
	if file == "-" {
		file = "standard input"
	}
	if len(strings.TrimSpace(string(text))) == 0 { // the previous command of a pipeline has probably failed
		return errhint.With(fmt.Errorf("could not convert %s: it is empty", file),
			"for a chart's defaults, run: echo '{}' | pghactl convert --from patroni-chart - (or --from control-plane)")
	}
	r, err := convert.Convert(text, convert.Source(from))
	if errors.Is(err, convert.ErrUnknownSource) {
		return errhint.With(fmt.Errorf("could not convert %s: %w", file, err),
			"use --from with one of %s", strings.Join(convert.Sources(), ", "))
	}
	if err != nil {
		return errhint.With(fmt.Errorf("could not convert %s:\n%w", file, err),
			"correct the input; nothing was written")
	}
	if resource {
		return a.printResource(r)
	}
	if a.structured() {
		return a.print(r, nil)
	}
	values, err := encodeYAML(r.Values)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(a.env.stdout, "# Converted from %s. Install with: helm install %s CHART -f THIS_FILE\n%s",
		r.Source, cmp.Or(r.Release, "RELEASE"), values)
	printNotes(a.env.stderr, r.Notes)
	return err
}

// printResource prints a document that kubectl can apply, so the notes go to standard error in every format.
func (a *app) printResource(r *convert.Result) error {
	defer printNotes(a.env.stderr, r.ResourceNotes())
	if a.structured() {
		return a.print(r.Resource(), nil)
	}
	text, err := encodeYAML(r.Resource())
	if err == nil {
		_, err = fmt.Fprintf(a.env.stdout, "# Converted from %s. Install with: kubectl apply -f THIS_FILE\n%s",
			r.Source, text)
	}
	return err
}

// printNotes prints notes that are sorted by kind.
func printNotes(w io.Writer, notes []convert.Note) {
	const width = 96
	titles := map[convert.Kind]string{
		convert.Action: "Do this before you install:", convert.Changed: "Converted with a difference:",
		convert.Dropped: "Not converted:",
	}
	for i, n := range notes {
		if i == 0 {
			fmt.Fprintln(w, titles[n.Kind])
		} else if n.Kind != notes[i-1].Kind {
			fmt.Fprintln(w, "\n"+titles[n.Kind])
		}
		if n.Line > 0 {
			n.Field += fmt.Sprintf(" (line %d)", n.Line)
		}
		fmt.Fprintln(w, "  "+n.Field)
		for _, line := range wrapText(n.Text, width) {
			fmt.Fprintln(w, "    "+line)
		}
	}
}
