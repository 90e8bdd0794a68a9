package worker

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/feature/backup/dump"
)

// Main runs pgha-dump with the given arguments and returns its exit status.
func Main(args []string, stdout, stderr io.Writer, bucket Opener) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	root := &cobra.Command{
		Use:   "pgha-dump",
		Short: "List and read the logical dumps of pgha",
		Long: `pgha-agent runs this program to make logical dumps. Run it yourself to list and read them; that
needs neither a cluster nor etcd. Credentials come from the usual variables of each cloud, or from
the workload identity.`,
		Version: buildinfo.Version(), SilenceErrors: true, SilenceUsage: true,
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	root.AddCommand(listCommand(bucket), catCommand(bucket), &cobra.Command{
		Use: "serve", Hidden: true, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return serve(cmd.Context(), stdout, bucket) },
	})
	root.SetArgs(args)
	root.SetOut(stdout)
	root.SetErr(stderr)
	if err := root.ExecuteContext(ctx); err != nil {
		fmt.Fprintln(stderr, "pgha-dump: error:", err)
		return 1
	}
	return 0
}

// maxErrorBytes keeps an error within the record of an operation.
const maxErrorBytes = 2000

// serve carries out the agent's request and writes dump.Events to out.
func serve(ctx context.Context, out io.Writer, bucket Opener) error {
	// The leading newline ends any unterminated warning that a cloud SDK has printed.
	emit := func(e dump.Event) {
		if line, err := json.Marshal(e); err == nil {
			fmt.Fprintf(out, "\n%s\n", line)
		}
	}
	var request dump.Request
	if err := json.Unmarshal([]byte(os.Getenv(dump.RequestVariable)), &request); err != nil {
		return errors.New("serve is for pgha-agent; to start a dump, run pghactl backup now --logical")
	}
	store, err := open(ctx, request.To, bucket)
	if err == nil {
		err = perform(ctx, request, store, emit)
	}
	if err != nil && ctx.Err() == nil { // the agent knows why it stopped this process
		message := request.To + ": " + err.Error()
		emit(dump.Event{Error: message[:min(len(message), maxErrorBytes)]})
	}
	return err
}

func perform(ctx context.Context, request dump.Request, store Store, emit func(dump.Event)) error {
	switch request.Action {
	case dump.ActionDump:
		j := job{store: store, source: request.Source, report: func(p dump.Progress) { emit(dump.Event{Progress: &p}) }}
		result, err := j.run(ctx, request.Keep)
		if err == nil {
			emit(dump.Event{Result: &result})
		}
		return err
	case dump.ActionList:
		_, err := list(ctx, store, func(e entry) { emit(dump.Event{Listed: &e.Summary}) })
		return err
	case dump.ActionCheck:
		return check(ctx, store)
	}
	return fmt.Errorf("unknown action %q; install the same version of pgha-dump as of pgha-agent", request.Action)
}

// check uses each permission that a dump needs.
func check(ctx context.Context, store Store) error {
	key := "write-check-" + rand.Text()
	err := store.Put(ctx, key, 0, func(w io.Writer) error {
		_, err := io.WriteString(w, "pgha checks that it can write here. This object can be deleted.\n")
		return err
	})
	if err != nil {
		return fmt.Errorf("could not write: %w", err)
	}
	_, readErr := readObject(ctx, store, key)
	if err := store.Delete(ctx, key); err != nil {
		return fmt.Errorf("could not delete: %w", err)
	}
	if readErr != nil {
		return fmt.Errorf("could not read: %w", readErr)
	}
	if _, err := store.List(ctx); err != nil {
		return fmt.Errorf("could not list: %w", err)
	}
	return nil
}

func load(ctx context.Context, to string, bucket Opener) (Store, []entry, error) {
	store, err := open(ctx, to, bucket)
	if err != nil {
		return nil, nil, err
	}
	all, err := list(ctx, store, func(entry) {})
	if err != nil {
		return nil, nil, fmt.Errorf("could not list %s: %w", to, err)
	}
	return store, all, nil
}

func listCommand(bucket Opener) *cobra.Command {
	var output string
	cmd := &cobra.Command{
		Use:     "list URL",
		Short:   "List the dumps of all clusters at a destination",
		Example: "  pgha-dump list s3://backups/dumps\n  pgha-dump list file:///mnt/backups/dumps -o json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if output != "table" && output != "json" {
				return fmt.Errorf("invalid --output %q: use table or json", output)
			}
			_, all, err := load(cmd.Context(), args[0], bucket)
			if err != nil {
				return err
			}
			if output == "json" {
				return printJSON(cmd.OutOrStdout(), all)
			}
			return printTable(cmd.OutOrStdout(), all)
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "table", "output format: table or json")
	return cmd
}

func printJSON(out io.Writer, all []entry) error {
	type row struct {
		dumpapi.Summary
		Files []file `json:"files,omitempty"`
	}
	rows := []row{}
	for _, e := range all {
		rows = append(rows, row{e.Summary, e.files})
	}
	encoder := json.NewEncoder(out)
	encoder.SetIndent("", "  ")
	return encoder.Encode(rows)
}

func printTable(out io.Writer, all []entry) error {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tCLUSTER\tSTATUS\tSIZE\tDURATION\tDATABASES")
	for _, e := range all {
		scope := "-"
		took := "-"
		databases := "-"
		if len(e.files) > 0 {
			scope, took = e.Scope, e.FinishedAt.Sub(e.StartedAt).Round(time.Second).String()
			databases = fmt.Sprint(e.Databases)
		}
		size := humanize.IBytes(uint64(e.Bytes))
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\n", e.Name, scope, e.Status, size, took, databases)
	}
	return table.Flush()
}

func catCommand(bucket Opener) *cobra.Command {
	return &cobra.Command{
		Use:   "cat URL DUMP [DATABASE]",
		Short: "Write one compressed file of a dump to standard output",
		Long: `Writes the dump of DATABASE to standard output, or without DATABASE the roles and tablespaces.
The exit status is 1 if the file does not match the checksum in the manifest.`,
		Example: `  pgha-dump cat s3://backups/dumps 20260504T020000Z-1f0c93ab shop |
      gunzip | psql -v ON_ERROR_STOP=1 -d postgres`,
		Args: cobra.RangeArgs(2, 3),
		RunE: func(cmd *cobra.Command, args []string) error {
			store, all, err := load(cmd.Context(), args[0], bucket)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(all, func(e entry) bool { return e.Name == args[1] })
			if i < 0 {
				return fmt.Errorf("%s has no dump %q; run pgha-dump list to see the names", args[0], args[1])
			}
			return all[i].copy(cmd.Context(), cmd.OutOrStdout(), store, strings.Join(args[2:], ""))
		},
	}
}

// copy writes the file of a database, or the globals if database is empty. It also reads the intact files of a damaged
// dump.
func (e *entry) copy(ctx context.Context, out io.Writer, store Store, database string) error {
	if e.refusal != nil {
		return e.refusal
	}
	if len(e.files) == 0 {
		return fmt.Errorf("%s is %s: it has no valid manifest; choose another dump", e.Name, e.Status)
	}
	i := slices.IndexFunc(e.files, func(f file) bool { return f.Database == database })
	if i < 0 {
		var names []string
		for _, f := range e.files[1:] {
			names = append(names, f.Database)
		}
		return fmt.Errorf("%s has no database %q; it has %s", e.Name, database, strings.Join(names, ", "))
	}
	key := e.Name + "/" + e.files[i].Key
	r, err := store.Get(ctx, key)
	if err != nil {
		return fmt.Errorf("could not read %s: %w", key, err)
	}
	sum := sha256.New()
	_, err = io.Copy(io.MultiWriter(out, sum), r)
	if err = errors.Join(err, r.Close()); err != nil {
		return fmt.Errorf("could not copy %s: %w", key, err)
	}
	if hex.EncodeToString(sum.Sum(nil)) != e.files[i].SHA256 {
		return fmt.Errorf("%s does not match the checksum in the manifest; discard the output and use another dump",
			key)
	}
	return nil
}
